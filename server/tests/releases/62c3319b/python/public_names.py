"""Prints the public names of the Python client with their arguments, one fact per line."""

import enum
import inspect
import typing
from collections.abc import Callable

import coronet


def print_function(path: str, function: Callable[..., object]) -> None:
    print(path, "is async" if inspect.iscoroutinefunction(function) else "is callable")
    parameters = list(inspect.signature(function).parameters.values())
    required = []
    for index, parameter in enumerate(parameters):
        if parameter.kind is parameter.VAR_KEYWORD:
            for options in filter(typing.is_typeddict, typing.get_args(parameter.annotation)):
                for name in options.__annotations__:
                    print(path, "takes", name)
        elif parameter.kind is parameter.VAR_POSITIONAL:
            print(path, "takes any number from", index)
        elif parameter.name != "self":
            print(path, "takes", parameter.name)
            if parameter.kind is not parameter.KEYWORD_ONLY:
                print(path, "takes", parameter.name, "at", index)
            if parameter.default is parameter.empty:
                required.append(parameter.name)
    print(path, "requires", required)


def print_class(path: str, cls: type) -> None:
    if issubclass(cls, enum.Enum):
        for name, member in cls.__members__.items():
            print(f"{path}.{name} =", member.value)
        return
    for base in cls.__mro__[:-1]:
        print(path, "is a", base.__name__)
        if not base.__module__.startswith("coronet"):
            continue
        for name in [*inspect.get_annotations(base), *vars(base)]:
            if name == "__init__" or not name.startswith("_"):
                attribute = getattr(cls, name, None)
                if inspect.isfunction(attribute) or inspect.ismethod(attribute):
                    print_function(f"{path}.{name}", attribute)
                else:
                    print(f"{path}.{name}")


for public in coronet.__all__:
    print(public)
    if inspect.isclass(item := getattr(coronet, public)):
        print_class(public, item)
