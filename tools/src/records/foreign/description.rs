//! What the export of a table does not say: the value of `--from`.

use std::fmt;
use std::str::FromStr;

use crate::records::names::is_same_name;
use crate::records::record::quote;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Exporter {
    Cqlsh(Option<Python>),
    Dsbulk,
    Dynamodb,
}

/// The Python that has run cqlsh. From 3.10 on, its CSV writer doubles each backslash.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Python {
    Before310,
    From310,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Role {
    Key,
    Value,
    Expiry,
    Ttl,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Notation {
    Text,
    Hex,
    Base64,
}

const EXPORTERS: [(&str, Exporter); 5] = [
    ("cqlsh", Exporter::Cqlsh(None)),
    ("cqlsh-py3.9", Exporter::Cqlsh(Some(Python::Before310))),
    ("cqlsh-py3.10", Exporter::Cqlsh(Some(Python::From310))),
    ("dsbulk", Exporter::Dsbulk),
    ("dynamodb", Exporter::Dynamodb),
];
const ROLES: [(&str, Role); 4] =
    [("key", Role::Key), ("value", Role::Value), ("expiry", Role::Expiry), ("ttl", Role::Ttl)];
const NOTATIONS: [(&str, Notation); 3] =
    [("text", Notation::Text), ("hex", Notation::Hex), ("base64", Notation::Base64)];

fn find_meaning<T: Copy>(words: &[(&str, T)], word: &str) -> Option<T> {
    words.iter().find(|it| it.0.eq_ignore_ascii_case(word)).map(|it| it.1)
}

fn find_word<T: PartialEq>(
    words: &[(&'static str, T)],
    meaning: Option<T>,
) -> Option<&'static str> {
    words.iter().find(|it| Some(&it.1) == meaning.as_ref()).map(|it| it.0)
}

#[derive(Clone, Debug)]
pub struct ListedColumn {
    pub name: String,
    pub role: Option<Role>,
    pub notation: Option<Notation>,
}

/// Written as `dsbulk` or `dsbulk(owner key, id key, data base64)`.
#[derive(Clone, Debug)]
pub struct Description {
    pub exporter: Exporter,
    pub columns: Vec<ListedColumn>,
}

impl Description {
    pub fn new(exporter: Exporter) -> Self {
        Description { exporter, columns: Vec::new() }
    }

    pub fn find(&self, name: &str) -> Option<&ListedColumn> {
        self.columns.iter().find(|column| is_same_name(&column.name, name))
    }

    pub fn list_names(&self, role: Role) -> impl Iterator<Item = &str> {
        self.columns.iter().filter(move |it| it.role == Some(role)).map(|it| &*it.name)
    }

    /// Also lists this column.
    pub fn with(&self, name: &str, role: Option<Role>, notation: Option<Notation>) -> Self {
        let mut extended = self.clone();
        match extended.columns.iter_mut().find(|column| is_same_name(&column.name, name)) {
            Some(column) => {
                column.role = role.or(column.role);
                column.notation = notation.or(column.notation);
            }
            None => extended.columns.push(ListedColumn { name: name.to_owned(), role, notation }),
        }
        extended
    }

    pub fn with_key(&self, name: &str) -> Self {
        self.with(name, Some(Role::Key), None)
    }

    fn check(&self) -> Result<(), String> {
        let count = |role| self.list_names(role).count();
        if count(Role::Value) > 1 || count(Role::Expiry) + count(Role::Ttl) > 1 {
            return Err("a key has one value and one lifetime: name one column for each".into());
        }
        for (index, column) in self.columns.iter().enumerate() {
            if self.columns[..index].iter().any(|other| is_same_name(&other.name, &column.name)) {
                return Err(format!("{} is listed twice: remove one", quote(&column.name)));
            }
        }
        Ok(())
    }
}

impl FromStr for Description {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let (program, columns) = match text.trim().split_once('(') {
            None => (text, Vec::new()),
            Some((program, rest)) => {
                let list = rest.strip_suffix(')').ok_or("the list of columns lacks its )")?;
                (program, list.split(',').map(parse_column).collect::<Result<_, _>>()?)
            }
        };
        let exporter = find_meaning(&EXPORTERS, program.trim()).ok_or(
            "use cqlsh, dsbulk or dynamodb, and list any columns as in 'cqlsh(id key, data hex)'",
        )?;
        let description = Description { exporter, columns };
        description.check().map(|()| description)
    }
}

fn parse_column(text: &str) -> Result<ListedColumn, String> {
    let text = text.trim();
    let quoted = text.strip_prefix('"').and_then(|rest| rest.rsplit_once('"'));
    let (name, words) = quoted.or_else(|| text.split_once(' ')).unwrap_or((text, ""));
    if name.is_empty() {
        return Err("a column has no name: add one".into());
    }
    let mut column = ListedColumn { name: name.to_owned(), role: None, notation: None };
    for word in words.split_whitespace() {
        match (find_meaning(&ROLES, word), find_meaning(&NOTATIONS, word)) {
            (Some(role), _) if column.role.is_none() => column.role = Some(role),
            (_, Some(notation)) if column.notation.is_none() => column.notation = Some(notation),
            _ => {
                return Err(format!(
                    "{} cannot follow {}: a column can have one of key, value, expiry and ttl, and \
                     one of text, hex and base64; put a name with spaces into double quotes",
                    quote(word),
                    quote(name)
                ));
            }
        }
    }
    Ok(column)
}

impl fmt::Display for ListedColumn {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let is_plain = self.name.chars().all(|c| c.is_alphanumeric() || "_-.()".contains(c));
        f.write_str(&if is_plain { self.name.clone() } else { quote(&self.name) })?;
        let words = [find_word(&ROLES, self.role), find_word(&NOTATIONS, self.notation)];
        words.into_iter().flatten().try_for_each(|word| write!(f, " {word}"))
    }
}

/// The whole option, which a user can paste into a shell.
impl fmt::Display for Description {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let program = find_word(&EXPORTERS, Some(self.exporter)).unwrap_or_default();
        if self.columns.is_empty() {
            return write!(f, "--from {program}");
        }
        let columns = Vec::from_iter(self.columns.iter().map(ListedColumn::to_string)).join(", ");
        write!(f, "--from '{program}({})'", columns.replace('\'', r"'\''"))
    }
}
