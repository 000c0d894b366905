/**
 * A *clean-up* is a task that the home submits when another one is cancelled or passes its deadline. Until then it is a
 * checkpoint of the bus in that other task. `registerCleanUp` stores it, and clean-ups.ts submits it.
 */

import type { AskCall } from '../../../lib/wire/calls/tasks.js';
import { packCall, unpackCall } from '../../../lib/wire/compact-calls.js';
import { Encoding } from '../../../lib/wire/frame.js';
import { Packer, Unpacker } from '../../../lib/wire/packing.js';
import type { Body } from '../../../lib/wire/task.js';
import type { MailboxEntry } from '../../stored/mailbox-queue/mailbox-entry.js';
import { bodyOf, jsonBody } from './messages.js';

export interface CleanUp {
  readonly address: string;
  /** The worker that has registered it. Its signature and its encryption cover this name. */
  readonly asker: string;
  readonly call: AskCall;
}

const packer = new Packer();
const unpacker = new Unpacker();

/** The body is valid until the next call. */
export function packCleanUp({ address, asker, call }: CleanUp): Body {
  packer.reset().text(address);
  packer.text(asker);
  packCall(packer, call);
  return { encoding: Encoding.bytes, data: packer.packed };
}

export function cleanUpOf(entry: MailboxEntry): CleanUp {
  const { data } = bodyOf(entry);
  const from = unpacker.open(data, 0, data.length);
  return { address: from.text()!, asker: from.text()!, call: unpackCall(from) as AskCall };
}

/** Readers get only a `ChildLink`. They may have no right to the payloads of the clean-up's target. */
export function shownCleanUp(entry: MailboxEntry): Body {
  const { address, call } = cleanUpOf(entry);
  return jsonBody({ address, id: call.id, to: call.to });
}
