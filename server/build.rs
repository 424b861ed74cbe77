//! Tells `coronetd` whether it is optimized, which no `cfg` of the compiler does.

fn main() {
    let level = std::env::var("OPT_LEVEL").unwrap_or_default();
    println!("cargo::rustc-env=BUILD_OPT_LEVEL={level}");
    println!("cargo::rerun-if-changed=build.rs");
}
