/** The shapes of the query for the usage of one mailbox's tasks. */
import { USAGE_GROUPS, type UsageRow } from '../../../../lib/wire/usage-sums.js';
import { count, list, object, oneOf, orNothing, orNull, shape, text } from '../shape.js';

/** As in a list of tasks, but `address` may be only the start of one. */
const place = object({ createdAt: count, address: text });

export const batch = object({
  mailbox: text,
  by: list(oneOf(...USAGE_GROUPS)),
  since: orNothing(count),
  until: orNothing(count),
  tenant: orNothing(text),
  /** Only the trees that these agents have submitted. Null for an admin. */
  askers: orNull(list(text)),
  /** The end of the previous batch. */
  last: orNull(place),
  /** A batch ends with the task that brings its rows to this many bytes. */
  room: count,
});

export const batchAnswer = object({
  rows: list(
    shape<UsageRow>({
      tenant: orNothing(orNull(text)),
      model: orNothing(text),
      to: orNothing(text),
      asker: orNothing(text),
      calls: count,
      tokens: count,
      input: count,
      output: count,
      cached: count,
      reasoning: count,
      estimated: count,
      ms: count,
    }),
  ),
  /** See `UsagePage`. */
  completeSince: orNothing(count),
  /** Null if no task follows. */
  last: orNull(place),
});
