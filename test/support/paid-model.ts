/** A model in memory whose calls use a little less than flowbus estimates for them. */
import type { RunningTask } from '../../lib/client/index.js';

export const CALL_TOKENS = 1000;

export class PaidModel {
  /** The calls that have begun. */
  paid = 0;
  /** Each call waits for this before it answers. */
  pause: () => Promise<unknown> = async () => {};

  /** Throws the broker's text if a budget refuses the call. */
  async call(task: RunningTask, prompt = ''): Promise<void> {
    const fetch = async (): Promise<Response> => {
      this.paid++;
      await this.pause();
      const usage = { input_tokens: 0, output_tokens: CALL_TOKENS };
      return Response.json({ type: 'message', role: 'assistant', model: 'm', content: [], usage });
    };
    const body = JSON.stringify({
      model: 'm',
      max_tokens: CALL_TOKENS,
      messages: [{ role: 'user', content: prompt }],
    });
    const response = await task.fetchWith({ fetch })('http://127.0.0.1/v1/messages', {
      method: 'POST',
      body,
    });
    const text = await response.text();
    if (!response.ok) throw new Error(text);
  }
}
