"""Observes commands, flags, settings and their variables, without running a command or a node."""

import re
import tomllib
from collections.abc import Iterator

from sandbox import Sandbox, StepError

OPTION = re.compile(r" +(?:(-\w), )?(--[\w-]+)(?:\.\.\.)?( <| ?\[)?")
ARGUMENT = re.compile(r"  [<\[][A-Z]")


def read_help(sandbox: Sandbox, command: list[str]) -> str:
    """Has one line per command and option; is empty for an unknown command."""
    return re.sub(r"\n {10,}", "  ", sandbox.run([*command, "-h"]).stdout)


def read_list(label: str, line: str) -> list[str]:
    found = re.search(rf"\[{label}: (.*?)\]", line)
    return found[1].split(", ") if found else []


def walk_commands(sandbox: Sandbox, command: list[str]) -> Iterator[list[str]]:
    yield command
    section = read_help(sandbox, command).partition("\nCommands:\n")[2].partition("\n\n")[0]
    for line in section.splitlines():
        for name in [line.split()[0], *read_list("alias(?:es)?", line)]:
            if name != "help":
                yield from walk_commands(sandbox, [*command, name])


def describe_usage(usage: str) -> Iterator[str]:
    required = re.findall(r" (--[\w-]+)", usage)
    yield f"requires {' '.join(required) or 'no option'}"
    usage = re.sub(r" --[\w-]+( <\S+>)?| \[OPTIONS\]| .COMMAND.", "", usage)
    least = usage.count(" <")
    yield from (f"takes {count} arguments" for count in range(least, least + usage.count(" [") + 1))


def describe_command(sandbox: Sandbox, command: list[str]) -> Iterator[str]:
    text = read_help(sandbox, command)
    arguments = 0
    for line in text.splitlines():
        if line.startswith("Usage: "):
            yield from describe_usage(line)
        if option := OPTION.match(line):
            subject = option[2]
            spellings = filter(None, [option[1], subject, *read_list("alias(?:es)?", line)])
            yield from (f"{'option' if option[3] else 'flag'} {name}" for name in spellings)
        elif ARGUMENT.match(line):
            arguments += 1
            subject = f"argument {arguments}"
        else:
            continue
        yield from (f"{subject} may be {value}" for value in read_list("possible values", line))
        yield from (f"{subject} defaults to {value}" for value in read_list("default", line))
        yield from (f"{subject} reads {value.partition('=')[0]}" for value in read_list("env", line))
    yield from (f"exit code {code}" for code in re.findall(r"^  (\d+)", text.partition("Exit codes:")[2], re.M))


def is_hidden_option(sandbox: Sandbox, command: list[str], fact: str) -> bool:
    """Whether `fact` names an option or a flag that the help omits, but the command still takes."""
    kind, _, name = fact.partition(" ")
    if kind not in ("flag", "option") or not name.startswith("--"):
        return False
    # With -h the command never runs. One that takes any word as an argument treats both names alike.
    error, unknown = (sandbox.run([*command, f"{word}=1", "-h"]).stderr for word in (name, f"{name}-misspelled"))
    if kind == "flag":
        return error.startswith("error: unexpected value")
    return "unexpected" in unknown and "unexpected" not in error


def try_setting(sandbox: Sandbox, name: str, value: str) -> Iterator[str]:
    """`value` is in TOML. Some settings are known, but valid only together with others."""
    text = str(tomllib.loads(f"value = {value}")["value"]) if value.startswith('"') else value
    variable = f"CORONET_{name.upper().replace('.', '_')}"
    for source, line, variables in [("file", f"{name} = {value}", []), (variable, "", [f"{variable}={text}"])]:
        (sandbox.directory / "settings.toml").write_text(line)
        result = sandbox.run(["CORONET_DATA_DIR=data", *variables, "coronetd", "check-config", "settings.toml"])
        if "unknown" not in result.stderr:
            yield f"known in {source}"
            if result.returncode == 0:
                yield f"valid in {source}"


def describe_setting(sandbox: Sandbox, name: str, value: str) -> list[str]:
    if any(try_setting(sandbox, f"{name}_misspelled", value)):
        raise StepError("coronetd no longer calls a misspelled setting unknown: adapt try_setting")
    return list(try_setting(sandbox, name, value))
