/** One conversation as a timeline: the messages that the page has seen already, and all that follow. */
import { useLayoutEffect, useRef } from 'preact/hooks';
import { counted, showDuration } from '../../../../lib/telemetry/format.js';
import { conversationOf, type TappedMessage, timelineOf } from '../../../../lib/telemetry/tap.js';
import { AGENT_PREFIX, matches, REPLY_PREFIX } from '../../../../lib/topics/topic.js';
import { Badge, Missing, Note, Panel, Problem } from '../parts.js';
import { MAX_KEPT, type Seen, useTap } from '../tap.js';
import { showClock } from '../text.js';
import { Payload } from './message.js';

export interface Followed {
  readonly ids: readonly string[];
  readonly earlier: readonly Seen[];
}

export function followedFrom(message: Seen, seen: readonly Seen[]): Followed {
  const ids = conversationOf(message);
  // During a flood, the message itself may have left the list.
  const earlier = [...new Set([message, ...seen])];
  return { ids, earlier: earlier.filter((one) => conversationOf(one).some((id) => ids.includes(id))) };
}

/**
 * The messages that the pattern or the lane hides, of the conversations in `listed`. A reply has passed long before the
 * reader follows its request, so a second tap must look out for it.
 */
export function useRelated(
  { pattern, agent, lane }: Readonly<Record<'pattern' | 'agent' | 'lane', string>>,
  listed: readonly Seen[],
  isPaused: boolean,
): readonly Seen[] {
  const { messages } = useTap({ agent }, isPaused || !(pattern || lane));
  const related = useRef<readonly Seen[]>([]);
  const ids = new Set(listed.flatMap(conversationOf));
  const isHidden = (one: Seen) => (lane && one.lane !== lane) || (pattern && !matches(pattern, one.topic));
  related.current = [...new Set([...related.current, ...messages])]
    .filter((one) => conversationOf(one).some((id) => ids.has(id)) && isHidden(one))
    .slice(-MAX_KEPT);
  return related.current;
}

function receiverOf({ topic }: TappedMessage, timeline: readonly TappedMessage[]): string {
  if (topic.startsWith(AGENT_PREFIX)) return topic.slice(AGENT_PREFIX.length);
  if (!topic.startsWith(REPLY_PREFIX)) return topic;
  return timeline.find(({ replyTo }) => replyTo === topic)?.from ?? topic;
}

const kindOf = ({ topic, replyTo }: TappedMessage): string =>
  topic.startsWith(REPLY_PREFIX) ? 'reply' : replyTo === null ? 'message' : 'request';

export function Conversation({ followed, onLeave }: { followed: Followed; onLeave: () => void }) {
  const tapped = useTap({ conversation: followed.ids.join(',') });
  const timeline = timelineOf([...followed.earlier, ...tapped.messages]) as Seen[];
  const began = timeline[0].time;
  const back = useRef<HTMLButtonElement>(null);
  useLayoutEffect(() => back.current!.focus(), []);
  const tools = (
    <>
      <Badge tone={tapped.isOpen ? 'good' : 'plain'}>{tapped.isOpen ? 'following' : 'connecting'}</Badge>
      <button ref={back} type="button" onClick={onLeave}>
        Back to all messages
      </button>
    </>
  );
  return (
    <Panel title="Conversation" tools={tools}>
      <Problem error={tapped.error} />
      <Missing names={tapped.missing} />
      <ol class="timeline">
        {timeline.map((message, index) => (
          <li key={message.key}>
            <time>
              {index === 0 ? showClock(began) : `+${showDuration(Math.max(0, message.time - began))}`}
            </time>
            <div>
              <p>
                <bdi>{message.from}</bdi> → <bdi>{receiverOf(message, timeline)}</bdi>{' '}
                <Badge tone="plain">{kindOf(message)}</Badge>
              </p>
              <Payload message={message} />
            </div>
          </li>
        ))}
      </ol>
      <Note>
        The timeline has the messages that this page has seen.
        {tapped.leftOut > 0 && ` The sample left out ${counted(tapped.leftOut, 'message')}.`}
      </Note>
    </Panel>
  );
}
