/** Lets an LLM client keep its vendor's URL, because some clients behave differently on other hosts. */

const loopbackFetch = globalThis.fetch;

/** Returns a `fetch` that sends every request to this account of the mock model, whatever host it names. */
export function fetchFrom(accountUrl: string): typeof fetch {
  return async (input, init) => {
    const request = new Request(input, init);
    const { pathname, search } = new URL(request.url);
    return loopbackFetch(new Request(accountUrl + pathname + search, request));
  };
}

/** Keys that the mock ignores, and no telemetry. Each client uses its default URL. */
export const CLIENT_VARIABLES: NodeJS.ProcessEnv = {
  OPENAI_API_KEY: 'mock',
  OPENAI_BASE_URL: undefined,
  OPENAI_AGENTS_DISABLE_TRACING: '1',
  ANTHROPIC_API_KEY: 'mock',
  ANTHROPIC_BASE_URL: undefined,
  ANTHROPIC_OPEN_TELEMETRY: 'false',
  AI_GATEWAY_API_KEY: 'mock',
  GEMINI_API_KEY: 'mock',
  GOOGLE_GEMINI_BASE_URL: undefined,
  OTEL_SDK_DISABLED: 'true',
};
