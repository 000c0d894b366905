"""One agent with a tool, written for each real LLM client as its vendor's manual teaches.

Each imports its own library, because no environment can hold them all.
"""

import asyncio
import json
from collections.abc import Awaitable, Callable
from dataclasses import dataclass
from typing import Any

import httpx
import httpx2

MODEL = "m"
PARAMETERS = {"type": "object", "properties": {"query": {"type": "string"}}}


@dataclass(frozen=True)
class Setup:
    #: Takes the module httpx or httpx2, and `sync`.
    http_client: Callable[..., Any]
    instructions: str
    prompt: str
    stream: bool
    #: The agent's tool.
    search: Callable[[str], Awaitable[str]]
    #: Gets streamed text.
    write: Callable[[str], Awaitable[None]]


async def openai_chat(setup: Setup) -> str:
    """The blocking client."""
    from openai import OpenAI

    chat = OpenAI(http_client=setup.http_client(httpx, sync=True)).chat.completions
    messages = [{"role": "system", "content": setup.instructions}, {"role": "user", "content": setup.prompt}]
    tools = [{"type": "function", "function": {"name": "search", "parameters": PARAMETERS}}]
    request = {"model": MODEL, "messages": messages, "tools": tools}

    def complete() -> Any:
        if not setup.stream:
            return chat.create(**request)
        with chat.stream(**request, stream_options={"include_usage": True}) as events:
            return events.get_final_completion()

    while (message := (await asyncio.to_thread(complete)).choices[0].message).tool_calls:
        messages.append(message)
        for call in message.tool_calls:
            found = await setup.search(**json.loads(call.function.arguments))
            messages.append({"role": "tool", "tool_call_id": call.id, "content": found})
    if setup.stream:
        await setup.write(message.content)
    return message.content


async def openai_responses(setup: Setup) -> str:
    """The provider keeps the conversation."""
    from openai import AsyncOpenAI

    responses = AsyncOpenAI(http_client=setup.http_client(httpx)).responses
    tools = [{"type": "function", "name": "search", "parameters": PARAMETERS}]

    async def respond(**fields: Any) -> Any:
        answer = await responses.create(
            model=MODEL, instructions=setup.instructions, tools=tools, stream=setup.stream, **fields
        )
        if not setup.stream:
            return answer
        async for event in answer:
            if event.type == "response.output_text.delta":
                await setup.write(event.delta)
        return event.response

    response = await respond(input=setup.prompt)
    while not response.output_text:
        results = []
        for call in response.output:
            found = await setup.search(**json.loads(call.arguments))
            results.append({"type": "function_call_output", "call_id": call.call_id, "output": found})
        response = await respond(input=results, previous_response_id=response.id)
    return response.output_text


async def openai_agents(setup: Setup) -> str:
    from agents import Agent, OpenAIResponsesModel, Runner, function_tool
    from openai import AsyncOpenAI

    model = OpenAIResponsesModel(MODEL, AsyncOpenAI(http_client=setup.http_client(httpx)))
    tools = [function_tool(setup.search)]
    agent = Agent(name="Researcher", instructions=setup.instructions, model=model, tools=tools)
    if not setup.stream:
        return (await Runner.run(agent, setup.prompt)).final_output
    run = Runner.run_streamed(agent, setup.prompt)
    async for event in run.stream_events():
        if event.type == "raw_response_event" and event.data.type == "response.output_text.delta":
            await setup.write(event.data.delta)
    return run.final_output


async def anthropic(setup: Setup) -> str:
    """The blocking client."""
    from anthropic import Anthropic

    client = Anthropic(http_client=setup.http_client(httpx2, sync=True))
    messages = [{"role": "user", "content": setup.prompt}]
    tools = [{"name": "search", "input_schema": PARAMETERS}]
    request = {"model": MODEL, "max_tokens": 50, "system": setup.instructions, "tools": tools}

    def complete() -> Any:
        if not setup.stream:
            return client.messages.create(**request, messages=messages)
        with client.messages.stream(**request, messages=messages) as events:
            return events.get_final_message()

    while (message := await asyncio.to_thread(complete)).stop_reason == "tool_use":
        results = [
            {"type": "tool_result", "tool_use_id": call.id, "content": await setup.search(**call.input)}
            for call in message.content
        ]
        messages += [{"role": "assistant", "content": message.content}, {"role": "user", "content": results}]
    if setup.stream:
        await setup.write(message.content[0].text)
    return message.content[0].text


async def anthropic_runner(setup: Setup) -> str:
    from anthropic import AsyncAnthropic, beta_async_tool

    runner = AsyncAnthropic(http_client=setup.http_client(httpx2)).beta.messages.tool_runner(
        model=MODEL,
        max_tokens=50,
        system=setup.instructions,
        messages=[{"role": "user", "content": setup.prompt}],
        tools=[beta_async_tool(setup.search)],
        stream=setup.stream,
    )
    async for turn in runner:
        if setup.stream:
            async for text in turn.text_stream:
                await setup.write(text)
    return (await runner.until_done()).content[0].text


def google_client(setup: Setup) -> Any:
    from google import genai

    return genai.Client(http_options={"httpx_async_client": setup.http_client(httpx)})


async def google_models(setup: Setup) -> str:
    client = google_client(setup)
    contents = [{"role": "user", "parts": [{"text": setup.prompt}]}]
    config = {"system_instruction": setup.instructions, "tools": [setup.search]}
    request = {"model": MODEL, "contents": contents, "config": config}
    if not setup.stream:
        return (await client.aio.models.generate_content(**request)).text
    # The client's own loop would look for calls only in a stream's last chunk.
    config["automatic_function_calling"] = {"disable": True}
    while True:
        parts, results = [], []
        async for chunk in await client.aio.models.generate_content_stream(**request):
            parts += chunk.parts
            await setup.write(chunk.parts[0].text or "")
        for call in filter(None, [part.function_call for part in parts]):
            found = await setup.search(**call.args)
            results.append({"function_response": {"name": call.name, "response": {"result": found}}})
        if not results:
            return "".join(part.text for part in parts)
        contents += [{"role": "model", "parts": parts}, {"role": "user", "parts": results}]


async def google_interactions(setup: Setup) -> str:
    """The provider keeps the conversation. This reads JSON, as the client's types lag behind the API."""
    client = google_client(setup)
    tools = [{"type": "function", "name": "search", "parameters": PARAMETERS}]

    async def interact(**fields: Any) -> tuple[str, list[dict]]:
        answer = await client.aio.interactions.create(
            model=MODEL, system_instruction=setup.instructions, tools=tools, stream=setup.stream, **fields
        )
        if not setup.stream:
            return answer.id, answer.to_dict()["steps"]
        steps = []
        async for event in answer:
            match event.to_dict(warnings=False):
                case {"step": step}:
                    steps.append({**step, "content": [{"text": ""}]})
                case {"delta": {"arguments": arguments}}:
                    steps[-1]["arguments"] = json.loads(arguments)
                case {"delta": {"text": text}}:
                    steps[-1]["content"][0]["text"] += text
                    await setup.write(text)
        return event.interaction.id, steps

    id, steps = await interact(input=setup.prompt)
    while steps[0]["type"] == "function_call":
        results = [
            {
                "type": "function_result",
                "call_id": call["id"],
                "result": await setup.search(**call["arguments"]),
            }
            for call in steps
        ]
        id, steps = await interact(input=results, previous_interaction_id=id)
    return steps[0]["content"][0]["text"]


async def langgraph(setup: Setup) -> str:
    from langchain_openai import ChatOpenAI
    from langgraph.graph import START, MessagesState, StateGraph
    from langgraph.prebuilt import ToolNode, tools_condition

    chat = ChatOpenAI(model=MODEL, http_async_client=setup.http_client(httpx), stream_usage=True)
    model = chat.bind_tools([setup.search])

    async def think(state: MessagesState) -> dict:
        return {"messages": [await model.ainvoke(state["messages"])]}

    builder = StateGraph(MessagesState).add_node(think).add_node("tools", ToolNode([setup.search]))
    builder.add_edge(START, "think").add_conditional_edges("think", tools_condition).add_edge(
        "tools", "think"
    )
    graph, start = builder.compile(), {"messages": [("system", setup.instructions), ("user", setup.prompt)]}
    if not setup.stream:
        return (await graph.ainvoke(start))["messages"][-1].text
    whole = ""
    async for chunk, origin in graph.astream(start, stream_mode="messages"):
        if origin["langgraph_node"] == "think" and chunk.text:
            await setup.write(str(chunk.text))
            whole += chunk.text
    return whole


#: Each runs the agent to its end, and returns its last text.
CLIENTS: dict[str, Callable[[Setup], Awaitable[str]]] = {
    "openai-chat": openai_chat,
    "openai-responses": openai_responses,
    "openai-agents": openai_agents,
    "anthropic": anthropic,
    "anthropic-runner": anthropic_runner,
    "google-models": google_models,
    "google-interactions": google_interactions,
    "langgraph": langgraph,
}
