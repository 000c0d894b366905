/**
 * What no rule can tell apart. Each function returns the name of the exception that excuses a breach, or undefined.
 * docs/guides/prompts.md lists the same exceptions.
 */
import { flatten, type Move } from './handlers.js';
import type { Version, World } from './world.js';

/** An edit of such a prompt looks like another document. */
const DOCUMENT = 'a document in the instructions';
/** A call that gets more data than before looks like a call for an item that was skipped. */
const OTHER_PATH = 'another path after a caught error';
/** The user has asked for all of it to run again. */
const RENAMED = 'a renamed step';
/** After a recovery, that looks like the step for an item that was skipped. */
const RENAMED_AND_EDITED = 'a renamed step with an edited request after a caught error';
/** That looks like one call removed, and another added. */
const MOVED = 'a call that is moved and rewritten';
/** The earlier code could repeat those tools, so the rollback is a deploy like any other. */
const ACTED = 'new code that has run tools';
/** The new code has done it with another request or input, which looks like a fallback. */
const MENDED = 'a rollback to a call or subtask that had failed';
/** That release has stored only a digest of the message with its white space. */
const OLD_PADDING = 'other white space around a message of 0.3.0';

/** Release 0.3.0 did not note a failed call in a way that survives a time stamp. */
const lacksOutage = ({ isUpgraded, hasSkippedCall }: World): boolean => isUpgraded && hasSkippedCall;
/** White space is no change. */
const hasChanged = ({ deployed }: World): boolean => [...deployed].some((change) => change !== 'pad');

/** The calls of a loop that differ only in their instructions. */
function lookAlikes({ moves }: World): string[] {
  return moves.flatMap((move) => (move.kind === 'call' && /\n[A-Z]/.test(move.system) ? move.id : []));
}

/** Each call with its enclosing step, if any, and its texts. */
function callsOf(move: Move, step = ''): [id: string, step: string, texts: string][] {
  if (move.kind === 'call') return [[move.id, step, `${move.system}|${move.user.trim()}`]];
  if (!('moves' in move)) return [];
  return move.moves.flatMap((inner) => callsOf(inner, move.kind === 'wrap' ? move.id : step));
}

/** The calls that have left their step and have got other texts, and all moves that depend on their answers. */
function renamedAndEdited({ versions, moves }: World): string[] {
  const calls = versions.flatMap(({ handler }) => callsOf(handler));
  const ids = calls.flatMap(([id, step, texts]) =>
    step && calls.some((other) => other[0] === id && other[1] !== step && other[2] !== texts) ? id : [],
  );
  for (const move of moves)
    if (!('moves' in move) && ids.some((id) => JSON.stringify(move).includes(`{${id}}`))) ids.push(move.id);
  return ids;
}

/** Whether a deploy has padded a message that release 0.3.0 had stored with white space at its end. */
function hasOtherPadding({ isUpgraded, inventor, moves, versions }: World): boolean {
  const calls = moves.filter((move) => move.kind === 'call');
  // Optional data that is missing leaves the space before it.
  const paddedEnd = inventor.hasOptionalData ? /\s(\{(step|tool|subtask)\w+\})?$/ : /\s$/;
  const isRepadded = (old: Move): boolean =>
    old.kind === 'call' &&
    paddedEnd.test(old.user) &&
    calls.some(({ id, user }) => id === old.id && user !== old.user && user.trim() === old.user.trim());
  return isUpgraded && flatten(versions[0].handler).some(isRepadded);
}

function excuseOtherPath(world: World): string | undefined {
  const { hasOptionalData, sharesNames } = world.inventor;
  return (world.hasRecovered && (hasOptionalData || sharesNames)) || lacksOutage(world)
    ? OTHER_PATH
    : undefined;
}

export function excuseStop(world: World): string | undefined {
  if (world.deployed.has('pad') && hasOtherPadding(world)) return OLD_PADDING;
  if (!hasChanged(world)) return excuseOtherPath(world);
  if (world.hasRecovered || world.hasSkippedCall) return OTHER_PATH;
  return lookAlikes(world).length > 0 ? DOCUMENT : undefined;
}

export function excuseLastStop(world: World): string | undefined {
  return excuseOtherPath(world) ?? (world.hasActedSinceDeploy ? ACTED : undefined);
}

export function excuseMixUp(world: World, call: string, owner: string): string | undefined {
  return (hasChanged(world) || lacksOutage(world)) &&
    [call, owner].every((id) => lookAlikes(world).includes(id))
    ? DOCUMENT
    : undefined;
}

export function excuseRepeat(world: World, id: string): string | undefined {
  const { deployed, hasRecovered, inventor, versions } = world;
  const isInStep = ({ handler }: Version): boolean =>
    flatten(handler).some(
      (move) => move.kind === 'wrap' && flatten(move).some((inner) => id.endsWith(inner.id)),
    );
  if ((deployed.has('rename') || deployed.has('unwrap')) && versions.some(isInStep)) return RENAMED;
  if (hasRecovered && renamedAndEdited(world).includes(id.replace('tool of ', ''))) return RENAMED_AND_EDITED;
  if (deployed.has('move') && (deployed.has('rewrite') || deployed.has('merge'))) return MOVED;
  const isBack = world.hasRolledBack || (deployed.has('wrap') && deployed.has('unwrap'));
  if (isBack && world.hasMendedByDeploy) return MENDED;
  return hasRecovered && inventor.hasOptionalData ? OTHER_PATH : undefined;
}
