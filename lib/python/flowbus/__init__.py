"""The Python client of flowbus. `connect` gives a `Bus`, and `flowbus.sync.connect` its blocking form."""

from . import sync
from ._bus import Bus, connect
from ._checks import Priority
from ._content import Content
from ._directory import Agent
from ._errors import BadValue, Disconnected, FlowbusError, Suspended, Timeout
from ._handles import Step, TaskHandle, TaskRecord, WorkerError
from ._messages import Message
from ._quotas import Quota, QuotaTicket
from ._replace import Replace
from ._resolving import Resolution
from ._schedules import Schedule, ScheduleRun
from ._schemas import Capability, Target, capability
from ._sending import Reply, Stored
from ._state import State, StateChange
from ._subscription import INBOX, Subscription
from ._task import Task
from ._trace import traceparent
from ._turns import AskedTurn, Turn, Turns
from ._usage import Budget, CallUsage, ModelUsage, NamedBudget, TaskUsage, UsageRow
from ._version import __version__ as __version__

__all__ = [
    "INBOX",
    "Agent",
    "AskedTurn",
    "BadValue",
    "Budget",
    "Bus",
    "CallUsage",
    "Capability",
    "Content",
    "Disconnected",
    "FlowbusError",
    "Message",
    "ModelUsage",
    "NamedBudget",
    "Priority",
    "Quota",
    "QuotaTicket",
    "Replace",
    "Reply",
    "Resolution",
    "Schedule",
    "ScheduleRun",
    "State",
    "StateChange",
    "Step",
    "Stored",
    "Subscription",
    "Suspended",
    "Target",
    "Task",
    "TaskHandle",
    "TaskRecord",
    "TaskUsage",
    "Timeout",
    "Turn",
    "Turns",
    "UsageRow",
    "WorkerError",
    "capability",
    "connect",
    "sync",
    "traceparent",
]
