/** A question of a task in the dashboard, which first loads a large one. */
import { download } from '../api.js';
import { Fields } from '../fields.js';
import { useOnce } from '../hooks.js';
import { Loaded } from '../parts.js';
import { type JsonStep, textOf } from '../task-story.js';

/** Bytes. Laying out a longer text would freeze the page. */
const MAX_SIZE = 1024 * 1024;

function Downloaded({ address, encoding }: NonNullable<JsonStep['payload']>) {
  const polled = useOnce(async (signal) => {
    const text = new TextDecoder('utf-8', { fatal: true, ignoreBOM: true }).decode(
      await download(address, signal),
    );
    // The broker does not check a large payload.
    if (encoding === 'json') JSON.parse(text);
    return { json: encoding === 'json' ? text : JSON.stringify(text) };
  });
  return <Loaded polled={polled}>{({ json }) => <Fields json={json} />}</Loaded>;
}

/** `step` must have its `source`. */
export function QuestionText({ step }: { step: JsonStep }) {
  const { payload, source } = step;
  if (payload === undefined) return <Fields json={source!} />;
  if (payload.size <= MAX_SIZE && ['json', 'text'].includes(payload.encoding))
    return <Downloaded {...payload} />;
  return (
    <p class="problem mild">
      {textOf(step)} The dashboard cannot show it. Read it with <code>flowbus task show</code> before you
      answer.
    </p>
  );
}
