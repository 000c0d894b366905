"""Reads the token counts of an answer. Each vendor has its own names, and a gateway may use those of two."""

from __future__ import annotations

from collections.abc import Mapping

from ..base.usage import MOST_TOKENS

# Each row adds up to the whole. They are OpenAI's chat, Anthropic and OpenAI's responses, Gemini, Bedrock's
# Converse and its metrics, Ollama, the gateway of the AI SDK, and Google's interactions.
_INPUT = (
    "prompt_tokens",
    "input_tokens cache_read_input_tokens cache_creation_input_tokens",
    "promptTokenCount toolUsePromptTokenCount",
    "inputTokens cacheReadInputTokens cacheWriteInputTokens",
    "inputTokenCount cacheReadInputTokenCount cacheWriteInputTokenCount",
    "prompt_eval_count",
    "inputTokens.total",
    "total_input_tokens total_tool_use_tokens",
)
_OUTPUT = (
    "completion_tokens",
    "output_tokens",
    "candidatesTokenCount thoughtsTokenCount",
    "outputTokens",
    "outputTokenCount",
    "eval_count",
    "outputTokens.total",
    "total_output_tokens total_thought_tokens",
)
_TOTAL = ("total_tokens", "totalTokenCount")
_UNMETERED = ("cache_read_input_tokens", "cacheReadInputTokens", "cacheReadInputTokenCount")
_CACHED = (
    *_UNMETERED,
    "prompt_tokens_details.cached_tokens",
    "prompt_cache_hit_tokens",
    "input_tokens_details.cached_tokens",
    "cachedContentTokenCount",
    "inputTokens.cacheRead",
    "total_cached_tokens",
)
_REASONING = (
    "completion_tokens_details.reasoning_tokens",
    "output_tokens_details.reasoning_tokens",
    "output_tokens_details.thinking_tokens",
    "thoughtsTokenCount",
    "outputTokens.reasoning",
    "total_thought_tokens",
)
_NAMES = set(" ".join(_INPUT + _OUTPUT + _TOTAL + _CACHED + _REASONING).split())
# Bedrock's /invoke has its counts in headers, whatever the format of the model.
_HEADERS = {
    "inputTokenCount": "x-amzn-bedrock-input-token-count",
    "outputTokenCount": "x-amzn-bedrock-output-token-count",
    "cacheReadInputTokenCount": "x-amzn-bedrock-cache-read-input-token-count",
    "cacheWriteInputTokenCount": "x-amzn-bedrock-cache-write-input-token-count",
}
# A search for counts goes this deep into an answer.
_MOST_DEPTH = 4


class TokenCounts:
    def __init__(self) -> None:
        self._counts: dict[str, int] = {}

    def read(self, usage: object) -> bool:
        """Later counts of a stream replace earlier ones. Returns whether `usage` has any."""
        if not isinstance(usage, dict):
            return False
        # Anthropic's outer counts leave out compactions, advisors and models that declined.
        iterations = listed if isinstance(listed := usage.get("iterations"), list) else []
        counts = {
            name: count
            for name in _NAMES
            if (count := max(_count_in(usage, name), sum(_count_in(one, name) for one in iterations)))
        }
        self._counts |= counts
        return bool(counts)

    def read_headers(self, headers: Mapping[str, str]) -> None:
        texts = {name: headers.get(header, "") for name, header in _HEADERS.items()}
        if counts := {name: int(text) for name, text in texts.items() if text.isdecimal()}:
            self.read(counts)

    def search(self, value: object, depth: int = 0) -> bool:
        """For an answer of an unknown format: reads the first object outside lists that has counts."""
        if not isinstance(value, dict) or depth > _MOST_DEPTH:
            return False
        return self.read(value) or any(self.search(inner, depth + 1) for inner in value.values())

    @property
    def input(self) -> int:
        """Some embeddings have only a total."""
        return self._largest(_INPUT) or max(0, self._largest(_TOTAL) - self._largest(_OUTPUT))

    @property
    def output(self) -> int:
        """Some vendors count thinking only in the total."""
        return max(self._largest(_OUTPUT), self._largest(_TOTAL) - self.input)

    @property
    def details(self) -> dict[str, int]:
        """The parts of `input` and `output` that have prices of their own, where there are any."""
        parts = {"cached": self._largest(_CACHED), "reasoning": self._largest(_REASONING)}
        return {name: count for name, count in parts.items() if count}

    @property
    def unmetered(self) -> int:
        """The part of `input` that the rate limits of Anthropic and Bedrock leave out."""
        return self._largest(_UNMETERED)

    def _largest(self, rows: tuple[str, ...]) -> int:
        return max(sum_of(self._counts, names) for names in rows)


def _count_in(usage: object, name: str) -> int:
    outer, _, inner = name.rpartition(".")
    return sum_of(usage.get(outer) if outer and isinstance(usage, dict) else usage, inner)


def sum_of(fields: object, names: str) -> int:
    """Adds up those of the named fields that are counts."""
    values = map(fields.get, names.split()) if isinstance(fields, dict) else ()
    return min(sum(n for n in values if type(n) is int and n > 0), MOST_TOKENS)
