//! Second names for fields. The macro is here because this is the one crate below all others.

/// Lets `value.old` read and assign the field `new`, at no cost. A second field would break the
/// literals of the struct, and copy each value that is read (`perf/aliases/run.sh`).
///
/// The struct dereferences to a view of its own bytes whose only public field is the first old
/// name; that view dereferences to the one for the next name.
#[doc(hidden)]
#[macro_export]
macro_rules! alias_fields {
    ($owner:ident $(<$a:lifetime>)? { $($fields:tt)+ }) => {
        #[allow(unsafe_code, deprecated, missing_docs, non_camel_case_types, elided_lifetimes_in_paths)]
        const _: () = {
            use std::mem::{MaybeUninit, offset_of};
            $crate::alias_fields!(@view $owner [$($a)?] $owner, $($fields)+);
        };
    };
    (@view $owner:ident [$($a:lifetime)?] $from:ident,) => {};
    (@view $owner:ident [$($a:lifetime)?] $from:ident,
        $old:ident => $new:ident: $type:ty, $($rest:tt)*
    ) => {
        #[repr(C)]
        pub struct $old<$($a)?> {
            /// Gives the view the alignment, lifetime and auto traits of the owner.
            _owner: [$owner<$($a)?>; 0],
            _before: [MaybeUninit<u8>; offset_of!($owner, $new)],
            #[deprecated = concat!("use `", stringify!($new), "`")]
            pub $old: $type,
            _after: [MaybeUninit<u8>;
                size_of::<$owner>() - offset_of!($owner, $new) - size_of::<$type>()],
        }

        assert!(size_of::<$old>() == size_of::<$owner>());
        assert!(align_of::<$old>() == align_of::<$owner>());
        assert!(offset_of!($old, $old) == offset_of!($owner, $new));
        // A raw pointer is not coerced, so this compiles only if the field has exactly this type.
        let _: fn(&mut $owner) -> *mut $type = |owner| &raw mut owner.$new;

        impl<$($a)?> std::ops::Deref for $from<$($a)?> {
            type Target = $old<$($a)?>;

            fn deref(&self) -> &Self::Target {
                // SAFETY: views cannot be constructed, so `self` is an owner. Size, alignment and
                // the offset and type of the field are checked above; the other bytes are opaque.
                // No owner contains a cell.
                unsafe { &*std::ptr::from_ref(self).cast() }
            }
        }

        impl<$($a)?> std::ops::DerefMut for $from<$($a)?> {
            fn deref_mut(&mut self) -> &mut Self::Target {
                // SAFETY: as in `deref`. A view covers all bytes, so swapping two swaps the owners.
                unsafe { &mut *std::ptr::from_mut(self).cast() }
            }
        }

        $crate::alias_fields!(@view $owner [$($a)?] $old, $($rest)*);
    };
}

#[cfg(test)]
#[allow(deprecated)]
mod tests {
    #[derive(Debug, PartialEq)]
    pub struct Mixed<'a> {
        flag: bool,
        text: &'a str,
        list: Vec<u8>,
        count: u16,
    }

    alias_fields!(Mixed<'a> {
        number => count: u16,
        items => list: Vec<u8>,
    });

    #[test]
    fn old_name_reads_and_assigns_only_its_field() {
        let mut mixed = Mixed { flag: true, text: "a", list: vec![1], count: 7 };
        assert_eq!((mixed.number, &mixed.items[..]), (7, &[1][..]));
        mixed.number = u16::MAX;
        mixed.items = vec![2, 3];
        assert_eq!(mixed, Mixed { flag: true, text: "a", list: vec![2, 3], count: u16::MAX });
    }

    #[test]
    fn swapping_views_swaps_all_fields() {
        let build = |flag, text, count| Mixed { flag, text, list: text.into(), count };
        let (mut a, mut b) = (build(true, "a", 1), build(false, "bb", 2));
        std::mem::swap(&mut **a, &mut **b);
        assert_eq!((a, b), (build(false, "bb", 2), build(true, "a", 1)));
    }
}
