import asyncio

import httpx2
from langchain_openai import ChatOpenAI
from langgraph.checkpoint.memory import InMemorySaver
from langgraph.graph import START, MessagesState, StateGraph
from langgraph.types import Command, interrupt

import flowbus


def clarify(state: MessagesState):
    return {"messages": [("user", f"The reader is: {interrupt('Who will read it?')}")]}


async def write(state: MessagesState, config):
    return {"messages": [await config["configurable"]["model"].ainvoke(state["messages"])]}


builder = StateGraph(MessagesState).add_sequence([clarify, write]).add_edge(START, "clarify")


async def main():
    async with flowbus.connect() as bus:

        @bus.work("write", concurrency=8)
        async def run_graph(task: flowbus.Task) -> str:
            graph = builder.compile(checkpointer=InMemorySaver())
            model = ChatOpenAI(model="gpt-5-mini", http_async_client=task.http_client(httpx2))
            config = {"configurable": {"thread_id": task.address, "model": model}}
            state = await graph.ainvoke({"messages": [("user", task.text())]}, config)
            while questions := state.get("__interrupt__"):
                answers = {question.id: await task.ask(question.value) for question in questions}
                state = await graph.ainvoke(Command(resume=answers), config)
            return state["messages"][-1].text

        await bus.serve()


asyncio.run(main())
