/** Advice on the tokens that the page needs. */
import { AGENT_PREFIX, CAPABILITY_PREFIX, REPLY_PREFIX } from '../../../lib/topics/topic.js';
import { Note } from './parts.js';

/** The flags of its rights follow. */
export const MAKE_TOKEN = 'flowbus token me --auth-secret-file secret';

/** `**` covers no address, so direct messages need rights of their own. */
export const MAKE_ADMIN_TOKEN = `${MAKE_TOKEN} --admin --publish '**' --send-agent '*' --send-capability '*' --subscribe '**' --subscribe '_agent.*' --subscribe '_capability.*'`;

export function HiddenPayload({ topic }: { topic: string }) {
  if (topic.startsWith(REPLY_PREFIX))
    return <Note>The payload is hidden, because no right covers replies.</Note>;
  const prefix = [AGENT_PREFIX, CAPABILITY_PREFIX].find((one) => topic.startsWith(one));
  return (
    <Note>
      The payload is hidden. Sign in with a token that may subscribe to this topic, such as one made with{' '}
      <code>--subscribe '{prefix ?? '*'}*'</code>.
    </Note>
  );
}
