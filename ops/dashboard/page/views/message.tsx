/** One tapped message with its payload. */
import { showBytes } from '../../../../lib/telemetry/format.js';
import { conversationOf, TAP_PAYLOAD_BYTES, type TappedMessage } from '../../../../lib/telemetry/tap.js';
import { Dialog, Facts, Note } from '../parts.js';
import { showClock } from '../text.js';
import { HiddenPayload } from '../tokens.js';

/** JSON is shown as it was sent. Parsing would round large numbers. */
export function Payload({
  message: { topic, payload, size },
}: {
  message: Pick<TappedMessage, 'topic' | 'payload' | 'size'>;
}) {
  if (payload === null) return <HiddenPayload topic={topic} />;
  if (size === 0) return <Note>The payload is empty.</Note>;
  if (payload.data === '')
    return <Note>The payload of {showBytes(size)} is large or compressed, so it has no preview.</Note>;
  return (
    <>
      <pre>{payload.data}</pre>
      {payload.base64 && <Note>The payload is not text. This is its base64.</Note>}
      {payload.cut && (
        <Note>
          This is the first {showBytes(TAP_PAYLOAD_BYTES)} of {showBytes(size)}.
        </Note>
      )}
    </>
  );
}

export function MessageDialog(props: { message: TappedMessage; onFollow: () => void; onClose: () => void }) {
  const { message } = props;
  const facts = {
    From: `${message.from} on ${message.node}`,
    Time: showClock(message.time),
    Delivery: `${message.assured ? 'assured' : 'live'}, ${message.lane} lane`,
    Size: showBytes(message.size),
    'Reply to': message.replyTo,
    Correlation: message.correlation,
    Trace: message.traceId,
  };
  return (
    <Dialog title={message.topic} onClose={props.onClose}>
      <Facts facts={facts} />
      <Payload message={message} />
      {conversationOf(message).length === 0 ? (
        <Note>This message has no correlation id and no trace, so it belongs to no conversation.</Note>
      ) : (
        <div class="tools">
          <button type="button" class="primary" onClick={props.onFollow}>
            Follow this conversation
          </button>
        </div>
      )}
    </Dialog>
  );
}
