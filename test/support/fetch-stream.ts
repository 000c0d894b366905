import { once } from 'node:events';
import { get, type IncomingMessage, type RequestOptions } from 'node:http';

/**
 * Like `fetch`, for a response that the test breaks off. Node's `fetch` would then open a spare connection. The
 * broker answers that with 408 after `upgradeTimeout`, and a later request could get this answer.
 */
export async function fetchStream(url: string, options: RequestOptions = {}): Promise<Response> {
  const request = get(url, { ...options, agent: false }).on('error', () => {});
  const [response] = (await once(request, 'response')) as [IncomingMessage];
  const chunks = response[Symbol.asyncIterator]();
  const body = new ReadableStream({
    async pull(controller) {
      const { done, value } = await chunks.next();
      if (done) controller.close();
      else controller.enqueue(value);
    },
    cancel: () => void request.destroy(),
  });
  return new Response(body, { status: response.statusCode });
}
