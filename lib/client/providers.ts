/** The value of `gen_ai.provider.name` for a request to a model. */

/** By the host, or else by the API, which is all that the URL of a gateway tells. */
const PROVIDERS: readonly (readonly [RegExp, string])[] = [
  [/^[^/]*\.openai\.azure\.com\//, 'azure.ai.openai'],
  [/^[^/]*\.azure\.com\//, 'azure.ai.inference'],
  [/^generativelanguage\.googleapis\.com\//, 'gcp.gemini'],
  [/^[^/]*aiplatform\.googleapis\.com\//, 'gcp.vertex_ai'],
  [/^bedrock[^/]*\.(amazonaws\.com|api\.aws)\//, 'aws.bedrock'],
  [/^api\.groq\.com\//, 'groq'],
  [/^api\.mistral\.ai\//, 'mistral_ai'],
  [/^api\.deepseek\.com\//, 'deepseek'],
  [/^api\.x\.ai\//, 'x_ai'],
  [/^api\.perplexity\.ai\//, 'perplexity'],
  [/^api\.cohere\.(ai|com)\//, 'cohere'],
  [/\/messages$/, 'anthropic'],
  [/:\w+$/, 'gcp.gen_ai'],
  [/\/(invoke|converse)$/, 'aws.bedrock'],
  [/\/api\/(chat|generate|embed)$/, 'ollama'],
];

export function providerOf(url: string): string {
  const { hostname, pathname } = new URL(url);
  return PROVIDERS.find(([form]) => form.test(hostname + pathname))?.[1] ?? 'openai';
}
