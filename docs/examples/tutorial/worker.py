import asyncio
import os
from pathlib import Path

import httpx2
from openai import AsyncOpenAI

import flowbus

MODEL_URL = os.getenv("MODEL_URL", "http://127.0.0.1:8090/v1")
QUOTA = flowbus.Quota("llm", requests=60, concurrency=2)  # for all workers together


async def llm(task: flowbus.Task, name: str, prompt: str) -> str:
    http = task.http_client(httpx2, name=name, quota=QUOTA)
    openai = AsyncOpenAI(base_url=MODEL_URL, api_key=os.getenv("MODEL_KEY", "mock"), http_client=http)
    completion = await openai.chat.completions.create(
        model="gpt-5-mini", messages=[{"role": "user", "content": prompt}]
    )
    return completion.choices[0].message.content or ""


async def section(task: flowbus.Task) -> str:
    topic, heading = task.data["topic"], task.data["heading"]
    text = await llm(task, "paragraph", f"Write a paragraph on {topic}: {heading}")
    return f"## {heading}\n\n{text}\n"


async def briefing(task: flowbus.Task) -> str:
    topic = task.text()
    outline = await llm(task, "outline", f"List six headings on {topic}, one per line.")
    subtasks = [
        await task.subtask(flowbus.capability("section"), {"topic": topic, "heading": h}, id=f"section-{i}")
        for i, h in enumerate(filter(None, outline.splitlines()), start=1)
    ]
    sections = [(await subtask.result()).text() for subtask in subtasks]
    if await task.ask(f"Publish {len(sections)} sections on {topic}?") != "yes":
        return "rejected"
    document = "\n".join([f"# {topic}\n", *sections])
    await task.step("publish", Path("briefing.md").write_text, document, "utf-8")
    return "wrote briefing.md"


async def main() -> None:
    async with flowbus.connect() as bus:
        bus.work("section", durable=True, concurrency=10)(section)
        bus.work("briefing", durable=True)(briefing)
        print(f"ready, process id {os.getpid()}", flush=True)
        await bus.serve()


asyncio.run(main())
