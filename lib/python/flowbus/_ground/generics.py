"""The type variables of declared capabilities. They default to Any, so a bare `flowbus.Task` stays valid."""

from typing import TYPE_CHECKING, Any

if TYPE_CHECKING:  # `typing` has defaults only from Python 3.13 on, and type checkers bring this module.
    from typing_extensions import TypeVar

    Input = TypeVar("Input", default=Any)
    Result = TypeVar("Result", default=Any)
    Data = TypeVar("Data", default=Any, covariant=True)
else:
    from typing import TypeVar

    Input, Result, Data = TypeVar("Input"), TypeVar("Result"), TypeVar("Data", covariant=True)

NO_DATA: Any = None
"""The default of a parameter whose type is `Input`."""
