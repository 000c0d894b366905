"""The web server of a refund desk. It keeps no state, so any instance can serve any claim.

With a running broker and OPENAI_API_KEY, in this folder:

    pip install ../../../../lib/python fastapi uvicorn openai-agents pytest
    python worker.py &
    uvicorn server:app

Then try it at http://127.0.0.1:8000/docs. It has no login, so add yours before others can reach it.
"""

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from typing import Annotated, Any

from capabilities import Claim, Outcome, settle
from fastapi import Depends, FastAPI, HTTPException, Request
from fastapi.responses import JSONResponse
from pydantic import BaseModel

import flowbus

STATUSES = {"BAD_OPTION": 400, "NO_QUESTION": 409, "TASK_ENDED": 409, "TASK_ID_TAKEN": 409}


class Status(BaseModel):
    state: str
    question: int | None = None
    proposal: Any = None
    outcome: Outcome | None = None


class Decision(BaseModel):
    question: int
    approved: bool


@asynccontextmanager
async def lifespan(app: FastAPI) -> AsyncIterator[dict[str, flowbus.Bus]]:
    async with flowbus.connect(owner="refund-desk") as bus:
        yield {"bus": bus}


app = FastAPI(lifespan=lifespan)


@app.exception_handler(flowbus.FlowbusError)
async def refuse(request: Request, error: flowbus.FlowbusError) -> JSONResponse:
    return JSONResponse({"code": error.code}, STATUSES.get(error.code, 502))


async def find_claim(id: str, request: Request) -> flowbus.TaskHandle[Outcome]:
    bus: flowbus.Bus = request.state.bus
    if (task := await bus.find_task(settle, id)) is None:
        raise HTTPException(404, "There is no such claim.")
    return task


ClaimTask = Annotated[flowbus.TaskHandle[Outcome], Depends(find_claim)]


@app.put("/claims/{id}", status_code=202)
async def submit(id: str, claim: Claim, request: Request) -> Status:
    """Submits a claim. A repeated request finds the same task, as long as the archive keeps it."""
    bus: flowbus.Bus = request.state.bus
    task = await bus.task(settle, claim, id=id, wait_for_worker=True)
    return Status(state=task.state)


@app.get("/claims/{id}")
async def show(task: ClaimTask) -> Status:
    if question := await task.question():
        return Status(state=task.state, question=question.n, proposal=question.data)
    return Status(state=task.state, outcome=(await task.result()).data if task.state == "done" else None)


@app.post("/claims/{id}/decisions", status_code=204)
async def decide(task: ClaimTask, decision: Decision) -> None:
    """A decision names its question, so that a second click cannot approve the next refund."""
    await task.answer("yes" if decision.approved else "no", question=decision.question)
