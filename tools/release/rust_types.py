"""Writes the types in rustdoc's JSON as Rust source that another crate can compile."""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import dataclass
from typing import Any

Json = Any

STANDARD_CRATES = ("core", "alloc", "std")
# The public modules of the standard library at the second level that signatures use.
STANDARD_SUBMODULES = ("atomic", "mpsc", "fd")


class UnnamedTypeError(Exception):
    """The type is private, or belongs to a dependency."""


def split_enum(value: Json) -> tuple[str, Json]:
    """Returns variant and content of a serialized enum."""
    if isinstance(value, str):
        return value, None
    ((kind, content),) = value.items()
    return kind, content


def format_angles(parts: Iterable[str]) -> str:
    text = ", ".join(parts)
    return f"<{text}>" if text else ""


@dataclass(frozen=True)
class TypeWriter:
    """Named lifetimes become 'static, so no line has to declare one."""

    crate: Json
    # From the path at which an item is defined to its shortest public one.
    public_paths: dict[str, str]
    self_type: str = "Self"
    # In a function body, `_` stands for what has no name.
    can_infer: bool = False

    def format_type(self, type_: Json) -> str:
        try:
            return self._format_type(type_)
        except UnnamedTypeError:
            if self.can_infer:
                return "_"
            raise

    def _format_type(self, type_: Json) -> str:
        kind, inner = split_enum(type_)
        match kind:
            case "primitive" if inner != "never":
                return str(inner)
            case "generic":
                return self.self_type if inner == "Self" else str(inner)
            case "resolved_path":
                return self.format_path(inner)
            case "tuple":
                return "(" + "".join(self.format_type(part) + "," for part in inner) + ")"
            case "slice":
                return f"[{self.format_type(inner)}]"
            case "array" if inner["len"].isdigit():
                return f"[{self.format_type(inner['type'])}; {inner['len']}]"
            case "borrowed_ref":
                lifetime = "'static " if inner["lifetime"] else ""
                mutable = "mut " if inner["is_mutable"] else ""
                return f"&{lifetime}{mutable}{self.format_type(inner['type'])}"
            case "dyn_trait":
                traits = (self.format_path(bound["trait"]) for bound in inner["traits"])
                return f"(dyn {' + '.join(traits)})"
            case "impl_trait" if not self.can_infer:
                return f"(impl {self.format_bounds(inner)})"
            case "function_pointer":
                inputs = [type_ for _, type_ in inner["sig"]["inputs"]]
                return "fn" + self._format_call(inputs, inner["sig"]["output"])
            case "qualified_path" if "generic" in inner["self_type"]:
                return f"{self.format_type(inner['self_type'])}::{inner['name']}"
        raise UnnamedTypeError

    def format_path(self, path: Json) -> str:
        parts = self.crate["paths"].get(str(path["id"]), {"path": [""]})["path"]
        if parts[0] in STANDARD_CRATES:
            depth = 3 if parts[2] in STANDARD_SUBMODULES else 2
            name = "::".join(["std", *parts[1:depth], parts[-1]])
        elif "::".join(parts) in self.public_paths:
            name = self.public_paths["::".join(parts)]
        else:
            raise UnnamedTypeError
        return name + (self._format_arguments(path["args"]) if path["args"] else "")

    def _format_arguments(self, arguments: Json) -> str:
        kind, inner = split_enum(arguments)
        if kind == "parenthesized":
            return self._format_call(inner["inputs"], inner["output"])
        parts = []
        for kind, value in map(split_enum, inner["args"]):
            if kind == "lifetime":
                parts.append("'_" if value == "'_" else "'static")
            else:
                parts.append(self.format_type(value) if kind == "type" else value["expr"])
        for constraint in inner["constraints"]:
            kind, value = split_enum(constraint["binding"])
            if kind == "equality":
                parts.append(f"{constraint['name']} = {self.format_type(value['type'])}")
            else:
                parts.append(f"{constraint['name']}: {self.format_bounds(value)}")
        return format_angles(parts)

    def _format_call(self, inputs: list[Json], output: Json) -> str:
        result = f" -> {self.format_type(output)}" if output else ""
        return f"({', '.join(map(self.format_type, inputs))}){result}"

    def format_bounds(self, bounds: list[Json]) -> str:
        traits = [bound["trait_bound"] for bound in bounds if "trait_bound" in bound]
        required = (self.format_path(t["trait"]) for t in traits if t["modifier"] == "none")
        return " + ".join([*required, "'static"])

    def list_parameters(self, generics: Json) -> dict[str, str]:
        """Returns the declaration of each type and const parameter, by its name."""
        declarations = {}
        for parameter in generics["params"]:
            name = parameter["name"]
            kind, inner = split_enum(parameter["kind"])
            if kind == "const":
                declarations[name] = f"const {name}: {self.format_type(inner['type'])}"
            elif kind == "type" and not inner["is_synthetic"]:
                declarations[name] = f"{name}: {self.format_bounds(inner['bounds'])}"
        return declarations

    def list_predicates(self, generics: Json) -> list[str]:
        return [
            f"{self.format_type(inner['type'])}: {self.format_bounds(inner['bounds'])}"
            for kind, inner in map(split_enum, generics["where_predicates"])
            if kind == "bound_predicate"
        ]
