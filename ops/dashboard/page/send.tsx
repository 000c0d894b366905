import { useLayoutEffect, useRef, useState } from 'preact/hooks';
import { counted, showMissing } from '../../../lib/telemetry/format.js';
import type { RouteReport } from '../../../lib/topics/route-report.js';
import { LANES } from '../../../lib/wire/frame.js';
import { ask } from './api.js';
import type { Polled } from './hooks.js';
import { ChangeButton, Choice, Dialog, Note, Problem } from './parts.js';

export const CONTENT_TYPES: Readonly<Record<string, string>> = {
  JSON: 'application/json',
  text: 'text/plain',
};

/** Null if somebody listens. */
function describeUnheard({ topic, nodes, nearMisses, limited, missing }: RouteReport): string | null {
  if (nodes.length > 0) return null;
  const sentences = [
    limited || missing.length > 0
      ? `The message is sent, but no receiver of ${topic} is in sight.`
      : `Nobody listens on ${topic}, so the message reached no one.`,
  ];
  if (limited) sentences.push("Your token's rights may hide some.");
  if (missing.length > 0) sentences.push(`No answer from ${showMissing(missing)}.`);
  if (nearMisses.length > 0)
    sentences.push(`Did you mean ${nearMisses.map(({ pattern }) => pattern).join(' or ')}?`);
  return sentences.join(' ');
}

export function SendDialog({ onClose }: { onClose: () => void }) {
  const topic = useRef<HTMLInputElement>(null);
  const payload = useRef<HTMLTextAreaElement>(null);
  const assured = useRef<HTMLInputElement>(null);
  const [format, setFormat] = useState('JSON');
  const [lane, setLane] = useState('normal');
  const [result, setResult] = useState<Polled<string>>({});
  useLayoutEffect(() => topic.current!.focus(), []);

  const send = async (): Promise<void> => {
    setResult({});
    const name = topic.current!.value.trim();
    // Ask first, because a receiver may leave once it has the message. The publish reports any error.
    const unheard = await ask<RouteReport>(`route/${encodeURIComponent(name)}`).then(
      describeUnheard,
      () => null,
    );
    try {
      const { stored } = await ask<{ stored?: number }>(
        `publish/${encodeURIComponent(name)}`,
        { priority: lane, assured: assured.current!.checked ? 'true' : null },
        { method: 'POST', headers: { 'Content-Type': CONTENT_TYPES[format] }, body: payload.current!.value },
      );
      const kept = stored === undefined ? '' : ` It is stored in ${counted(stored, 'mailbox', 'mailboxes')}.`;
      const data = `The broker accepted the message on ${name}.${kept}`;
      setResult(unheard === null || stored ? { data } : { error: new Error(unheard) });
    } catch (error) {
      setResult({ error: error as Error });
    }
  };

  return (
    <Dialog title="Send a message" onClose={onClose}>
      <form>
        <label>
          Topic
          <input ref={topic} required spellcheck={false} autocapitalize="off" placeholder="orders.new" />
        </label>
        <Note>
          To reach one agent, write <code>_agent.</code> and its id.
        </Note>
        <label>
          Payload
          <textarea ref={payload} rows={6} spellcheck={false} placeholder='{"id": 4711}' />
        </label>
        <div class="tools">
          <Choice label="Format" value={format} onChange={setFormat} options={Object.keys(CONTENT_TYPES)} />
          <Choice label="Lane" value={lane} onChange={setLane} options={LANES} />
          <label class="check">
            <input ref={assured} type="checkbox" /> Assured
          </label>
          <ChangeButton type="submit" class="primary last" onClick={send}>
            Send
          </ChangeButton>
        </div>
        <Problem error={result.error} />
        <p role="status">{result.data}</p>
      </form>
    </Dialog>
  );
}
