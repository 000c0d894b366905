import httpx2
from langchain_openai import ChatOpenAI
from langgraph.graph import START, MessagesState, StateGraph
from langgraph.prebuilt import ToolNode, tools_condition

import flowbus

instructions = "You are a careful researcher. Search the web before you answer."
quota = flowbus.Quota("openai", requests=500, tokens=200_000)  # per minute, shared by all workers


async def search(query: str) -> str:
    """Searches the web."""
    print("searching", query)
    return f"Results for {query}"


with flowbus.sync.connect() as bus:

    @bus.work("research", concurrency=8, durable=True)
    async def research(task: flowbus.Task) -> str:
        client = task.http_client(httpx2, name="research", quota=quota)
        model = ChatOpenAI(model="gpt-5-mini", http_async_client=client).bind_tools([search])

        async def think(state: MessagesState):
            return {"messages": [await model.ainvoke(state["messages"])]}

        async def run_once(request, run):  # a replay skips the tools that have finished
            call = request.tool_call
            return await task.tool(call["name"], call["args"], run, request, id=call["id"])

        graph = StateGraph(MessagesState).add_node(think).add_edge(START, "think")
        graph.add_node("tools", ToolNode([search], awrap_tool_call=run_once))
        graph.add_conditional_edges("think", tools_condition).add_edge("tools", "think")
        state = await graph.compile().ainvoke({"messages": [("system", instructions), ("user", task.text())]})
        return state["messages"][-1].text

    bus.serve()
