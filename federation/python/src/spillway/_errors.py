"""The package's exceptions. All fields but the message have defaults, so that they can be pickled."""


class SpillwayError(Exception):
    """The base of this package's exceptions."""


class ApiError(SpillwayError):
    """The server has refused a request. `line` and `column` locate a mistake in a job file or a script."""

    def __init__(
        self,
        message: str,
        *,
        status: int = 0,
        code: str = "",
        hint: str = "",
        line: int | None = None,
        column: int | None = None,
    ) -> None:
        super().__init__(message)
        self.message = message
        self.status = status
        self.code = code
        self.hint = hint
        self.line = line
        self.column = column

    def __str__(self) -> str:
        return f"{self.message}\nhint: {self.hint}" if self.hint else self.message


class UnavailableError(SpillwayError):
    """The server or its site does not answer."""


class JobError(SpillwayError):
    """A job has ended without a usable result. `stderr` is the end of its standard error."""

    def __init__(
        self,
        message: str,
        *,
        job_id: str = "",
        state: str = "",
        cause: str | None = None,
        exit_code: int | None = None,
        stderr: str = "",
    ) -> None:
        super().__init__(message)
        self.message = message
        self.job_id = job_id
        self.state = state
        self.cause = cause
        self.exit_code = exit_code
        self.stderr = stderr

    def __str__(self) -> str:
        return f"{self.message}\nthe end of its stderr:\n{self.stderr}" if self.stderr else self.message


class RemoteError(SpillwayError):
    """Stands for a call's exception or result that cannot be pickled on the node, or unpickled here."""


class RemoteTraceback(Exception):
    """The `__cause__` of a call's exception. Its text is the traceback on the node."""
