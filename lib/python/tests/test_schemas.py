"""Capabilities with declared types, against a real broker. mypy checks their types in tests/typed.py."""

import datetime
import typing
import uuid

import pydantic
import pytest
from support import until
from test_durable import DURABLE, answer, suspended

import flowbus
from flowbus import FlowbusError, capability


class Order(pydantic.BaseModel):
    model_config = pydantic.ConfigDict(strict=True, extra="forbid")
    euros: int = pydantic.Field(alias="amountInEuros")
    day: datetime.date = datetime.date(2030, 1, 1)

    @pydantic.computed_field
    def cents(self) -> int:
        return self.euros * 100


class Score(pydantic.BaseModel):
    score: float


ORDER = Order(amountInEuros=50)


async def test_input_and_results_are_instances_in_every_replay(url, name):
    risk = capability(name, input=Order, result=Score)
    days = capability(f"{name}-days", input=set[int], result=set[datetime.date])
    seen = []
    async with flowbus.connect(url) as bus:
        bus.work(days)(lambda task: {datetime.date(2030, 1, day) for day in task.data})

        @bus.work(risk, **DURABLE)
        async def work(task):
            found = (await (await task.subtask(days, {1})).result()).data
            seen.append((task.data, task.json()["day"], found))
            await task.ask("Go on?")
            return Score(score=task.data.euros / 100)

        await answer(handle := await bus.task(risk, ORDER), "yes")
        result = await handle.result()
        assert (result.data, result.json()) == (Score(score=0.5), {"score": 0.5})
        assert seen[0] == seen[-1] == (ORDER, "2030-01-01", {ORDER.day})
        assert len(seen) > 1
        [agent] = await bus.agents(capability=name)
        assert agent.offers[name]["input"] == Order.model_json_schema()


def test_the_asker_refuses_a_misfit_and_names_the_field(url, name):
    risk = capability(name, input=Order, result=Score)
    refused = pytest.raises(flowbus.BadValue, match=r"SCHEMA_MISMATCH.*input\.amountInEuros")
    with flowbus.sync.connect(url, agent_id=name) as bus:

        @bus.work(risk)
        def work(task):
            for call in (task.subtask, task.on_cancel):
                with refused:
                    call(risk, {})
            return {"score": "high"} if task.data.euros else {"score": 0}

        for wrong in ({"amountInEuros": "many"}, Score(score=1)):
            with refused:
                bus.task(risk, wrong)
        with refused:
            bus.schedule("daily", risk, {}, every=86_400)
        assert bus.tasks() == bus.schedules() == []
        assert bus.task(risk, {"amountInEuros": 0}).result().data == Score(score=0)
        with pytest.raises(flowbus.BadValue, match=r"SCHEMA_MISMATCH.*result\.score"):
            bus.task(risk, ORDER).result()


@pytest.mark.parametrize("options", [{}, DURABLE])
async def test_a_worker_fails_a_misfit_without_a_retry(url, name, options):
    calls = []
    async with flowbus.connect(url) as bus:
        bus.work(capability(name, input=Order), **options)(calls.append)
        for wrong in ({"amountInEuros": "private"}, b"\xff"):
            handle = await bus.task(capability(name), wrong, retry=3)
            with pytest.raises(FlowbusError, match=r"TASK_FAILED.*SCHEMA_MISMATCH.*input") as failure:
                await handle.result()
            assert (handle.record.attempts, calls) == (1, [])
            assert "private" not in f"{failure.value} {failure.value.__cause__}"


@pytest.mark.parametrize("wrong", [{"type": "object"}, "Order", flowbus.Bus, 5])
def test_a_declaration_needs_a_type_that_pydantic_takes(wrong):
    with pytest.raises(flowbus.BadValue, match="input must be a type"):
        capability("risk", input=wrong)


async def test_a_model_that_would_change_on_its_way_or_in_a_replay_is_refused(url, name):
    class Login(pydantic.BaseModel):
        password: pydantic.SecretStr
        ref: uuid.UUID = pydantic.Field(default_factory=uuid.uuid4)

    login = capability(name, input=Login)
    async with flowbus.connect(url) as bus:
        bus.work(login, **DURABLE)(lambda task: task.data.password.get_secret_value())
        with pytest.raises(flowbus.BadValue, match=r"input\.password would reach the worker"):
            await bus.task(login, Login(password="hunter2"))
        with pytest.raises(FlowbusError, match="the same input again"):
            await (await bus.task(login, {"password": "hunter2"})).result()
        whole = {"password": "hunter2", "ref": str(uuid.uuid4())}
        assert (await (await bus.task(login, whole)).result()).data == "hunter2"


async def test_a_schema_that_is_too_large_for_the_directory_is_not_shown(url, name):
    colours = capability(name, input=typing.Literal[tuple(f"colour-{n}" for n in range(4000))])
    async with flowbus.connect(url) as bus:
        bus.work(colours)(lambda task: task.data)
        assert (await (await bus.task(colours, "colour-7")).result()).data == "colour-7"


def price(**fields):
    return pydantic.create_model("Price", **{"euros": (int, ...)} | fields)


REF = (uuid.UUID, pydantic.Field(default_factory=uuid.uuid4))
TOO_LOW = (int, pydantic.Field(gt=100))
DOUBLED = (typing.Annotated[int, pydantic.AfterValidator(lambda euros: 2 * euros)], ...)
SECRET = (pydantic.SecretStr, pydantic.SecretStr("hunter2"))


@pytest.mark.parametrize(
    ("first", "second", "checkpoints"),
    [
        (price(ref=REF), price(ref=REF), 2),
        (price(ref=REF), price(ref=REF, euros=TOO_LOW), 2),
        (price(), price(euros=TOO_LOW), 0),
        (price(), price(euros=DOUBLED), 0),
        (price(euros=DOUBLED), price(euros=DOUBLED), 2),
        (price(key=SECRET), price(key=SECRET), 2),
    ],
)
async def test_an_accepted_value_stays_the_same_after_a_deploy(url, name, first, second, checkpoints):
    seen = []

    def serve(bus, model):
        @bus.work(capability(name, input=model), **DURABLE)
        async def work(task):
            child = capability(f"{name}-child", input=model, result=model)
            await task.on_cancel(child, {"euros": 1})
            result = await (await task.subtask(child, {"euros": 2})).result()
            assert type(task.data) is type(result.data) is model
            seen.append((dict(task.data), dict(result.data)))
            return await task.ask("Go?")

    async with flowbus.connect(url) as bus:
        bus.work(f"{name}-child")(lambda task: task.data)
        async with flowbus.connect(url) as earlier:
            serve(earlier, first)
            await suspended(handle := await bus.task(capability(name), {"euros": 3}), "answer")
        serve(bus, second)
        await handle.answer("yes")
        assert ((await handle.result()).data, seen) == ("yes", [seen[0]] * 2)
        names = [step.checkpoint["name"] async for step in handle if step.checkpoint]
        assert sum(each.startswith("@checked") for each in names) == checkpoints


async def test_a_misfit_goes_to_a_newer_worker_and_fails_if_it_fits_nobody(url, name):
    async with flowbus.connect(url) as old, flowbus.connect(url) as new:
        old.work(capability(name, input=typing.Literal["mail"]))(lambda _: "old")
        new.work(capability(name, input=typing.Literal["mail", "sms"]), **DURABLE)(lambda _: "new")

        async def both_work():
            return len(await old.agents(capability=name)) == 2

        await until(both_work)
        for handle in [await old.task(capability(name), "sms") for _ in range(12)]:
            assert ((await handle.result()).data, handle.record.attempts) == ("new", 1)
        with pytest.raises(FlowbusError, match=r"TASK_FAILED.*SCHEMA_MISMATCH"):
            await (await old.task(capability(name), "fax")).result()
