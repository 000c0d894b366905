"""The Python client of flowbus. `connect` gives a `Bus`, and `flowbus.sync.connect` its blocking form."""

from . import sync
from ._bus import Bus, connect
from ._connection.directory import Agent
from ._errors import BadValue, Disconnected, FlowbusError, Suspended, Timeout
from ._ground.checks import Priority
from ._ground.content import Content
from ._ground.schemas import Capability, Target, capability
from ._ground.trace import traceparent
from ._receiving.messages import Message
from ._receiving.subscription import INBOX, Subscription
from ._sending import Reply, Stored
from ._tasks.asking.handles import Step, TaskHandle, TaskRecord, WorkerError
from ._tasks.asking.replace import Replace
from ._tasks.asking.resolving import Resolution
from ._tasks.asking.schedules import Schedule, ScheduleRun
from ._tasks.asking.turns import AskedTurn, Turn, Turns
from ._tasks.base.usage import Budget, CallUsage, ModelUsage, NamedBudget, TaskUsage, UsageRow, UsageRows
from ._tasks.quotas import Quota, QuotaTicket
from ._tasks.state.state import State, StateChange
from ._tasks.working.task import Task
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
    "UsageRows",
    "WorkerError",
    "capability",
    "connect",
    "sync",
    "traceparent",
]
