//! `coronet.Mutation`.

use pyo3::prelude::*;
use pyo3::types::PyMapping;

use crate::arguments::{Data, refuse_value};

/// The argument of `mutate`, such as `Mutation.increment(2).at("items", "eggs")`.
#[pyclass(frozen, eq, module = "coronet")]
#[derive(PartialEq)]
pub struct Mutation(pub coronet_net::Mutation);

#[pymethods]
impl Mutation {
    /// The result is the new count.
    #[staticmethod]
    #[pyo3(signature = (amount=1))]
    fn increment(#[pyo3(from_py_with = to_amount)] amount: i64) -> Self {
        Mutation(coronet_net::Mutation::increment(amount))
    }

    /// The result is the number of members that are new to the set.
    #[staticmethod]
    #[pyo3(signature = (*members))]
    fn add_members(members: Vec<Data>) -> Self {
        Mutation(coronet_net::Mutation::add_members(members))
    }

    /// The result is the number of members that have left the set.
    #[staticmethod]
    #[pyo3(signature = (*members))]
    fn remove_members(members: Vec<Data>) -> Self {
        Mutation(coronet_net::Mutation::remove_members(members))
    }

    /// The result is 1 if the register is new.
    #[staticmethod]
    fn assign(value: Data) -> Self {
        Mutation(coronet_net::Mutation::assign(value))
    }

    /// Assigns registers in a map. The result is the number of new ones.
    #[staticmethod]
    fn assign_fields(fields: &Bound<'_, PyMapping>) -> PyResult<Self> {
        let fields: Vec<(Data, Data)> = fields.items()?.extract()?;
        Ok(Mutation(coronet_net::Mutation::assign_fields(fields)))
    }

    /// The result is the number of fields that have left the map.
    #[staticmethod]
    #[pyo3(signature = (*names))]
    fn remove_fields(names: Vec<Data>) -> Self {
        Mutation(coronet_net::Mutation::remove_fields(names))
    }

    /// Gives any value the option `ttl` as its lifetime. The result is 1 if the key has a value.
    #[staticmethod]
    fn touch() -> Self {
        Mutation(coronet_net::Mutation::touch())
    }

    /// Returns the same operation on a field of nested maps, outermost first.
    #[pyo3(signature = (*path))]
    fn at(&self, path: Vec<Data>) -> Self {
        Mutation(self.0.clone().at(path))
    }

    fn __repr__(&self) -> String {
        format!("{:?}", self.0)
    }
}

fn to_amount(amount: &Bound<'_, PyAny>) -> PyResult<i64> {
    amount.extract().map_err(|_| refuse_value("amount", amount, "a signed 64-bit integer"))
}
