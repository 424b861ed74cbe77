"""Transcripts: steps, each with the facts that a release showed. A script is one without facts."""

import json
from collections.abc import Iterator
from dataclasses import dataclass, field
from typing import Any


@dataclass
class Step:
    line: str
    facts: list[str] = field(default_factory=list)


def parse_steps(text: str) -> list[Step]:
    """Facts are indented below their step."""
    steps: list[Step] = []
    for line in text.splitlines():
        if line.startswith("  "):
            steps[-1].facts.append(line[2:])
        elif line and not line.startswith("#"):
            steps.append(Step(line))
    return steps


def format_steps(steps: list[Step]) -> str:
    return "".join("\n  ".join([step.line, *step.facts]) + "\n" for step in steps)


def find_missing(recorded: list[str], observed: list[str]) -> list[str]:
    """A later release may add facts. A member that is null has no type; it passes for a number not yet measured."""
    known = {*observed, *(fact.partition(": ")[0] for fact in observed)}
    return [fact for fact in recorded if fact not in known and fact.removesuffix(": number") not in observed]


def parse_documents(text: str) -> list[Any]:
    """Reads one JSON document, or one per line."""
    try:
        return [json.loads(text)]
    except json.JSONDecodeError:
        return [json.loads(line) for line in text.splitlines()]


def list_members(value: Any, path: str = "") -> Iterator[str]:
    """The names and types of all members, with the items of an array merged."""
    if isinstance(value, dict):
        yield f"{path or '.'}: object"
        for name, member in value.items():
            yield from list_members(member, f"{path}.{name}")
    elif isinstance(value, list):
        yield f"{path or '.'}: array"
        for item in value:
            yield from list_members(item, f"{path}[]")
    elif value is None:
        yield path
    else:
        yield f"{path}: " + {str: "string", bool: "boolean"}.get(type(value), "number")


def list_values(value: Any, names: list[str], path: str = "") -> Iterator[str]:
    """The lengths of all arrays, and all values in the members called one of `names`."""
    if isinstance(value, dict):
        for name, member in value.items():
            yield from list_values(member, names, f"{path}.{name}")
    elif isinstance(value, list):
        yield f"{path or 'output'} has {len(value)}"
        for index, item in enumerate(value):
            yield from list_values(item, names, f"{path}.{index}")
    elif any(name in path.split(".") for name in names):
        yield f"{path} = {json.dumps(value)}"
