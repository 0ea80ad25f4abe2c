"""Detects application functions whose body does not run when they are called: `async` and generator functions."""

import inspect


def is_deferred(result: object) -> bool:
    """True if a function's result must be awaited or iterated before its code runs."""
    return inspect.iscoroutine(result) or inspect.isgenerator(result) or inspect.isasyncgen(result)


def refers_to(result: object, target: object) -> bool:
    """True if `result` is deferred, and has `target` in a variable or in its `*args`."""
    if not is_deferred(result):
        return False

    frame = getattr(result, "cr_frame", None) or getattr(result, "gi_frame", None) or getattr(result, "ag_frame", None)
    variables = frame.f_locals.values() if frame else ()
    return any(item is target for value in variables for item in (value if type(value) is tuple else (value,)))


def rejection(name: str, result: object) -> TypeError:
    """Discards the deferred result of the function `name`, and returns the error to raise."""
    if inspect.iscoroutine(result):
        result.close()

    if inspect.isawaitable(result):
        remedy = "use a plain function with Client, or an async function that awaits all its work with AsyncClient"
        return TypeError(f"{name} returned an awaitable that nothing awaits; {remedy}")
    return TypeError(f"{name} returned a generator that nothing iterates; do the work before returning, without yield")
