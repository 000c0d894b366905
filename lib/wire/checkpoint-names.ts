/** The checkpoints that flowbus stores for itself. No step of a user has a name that begins with `@`. */

/** The name of a model's answer begins with this. */
export const MODEL = '@model ';
/** Lists answers that no later run may replay. */
export const FORGET = '@forget';
/** Lists the answers that changed requests have got. The name goes on with their numbers, for timelines. */
export const REUSED = '@reused ';
/** The task is about to fail with REPLAY_DIVERGED, for doubts about the answer with this number. */
export const DIVERGED = '@diverged';
/** Lists facts about model calls that later replays need. `Finding` describes them. */
export const FINDINGS = '@findings';
/** Lists the answers and notes that a step has had. They serve no other call, although a replay skips that step. */
export const USED = '@used';
/** Holds the text of the next checkpoint, if that is no catch-up point. */
export const TEXT = '@text';
/** Lists waits that have ended beside other work, in their order. Also names the values that a schema has accepted unchanged. */
export const ENDED = '@ended';
/** Names a running step that is about to ask, or to begin a step or a subtask. A replay may begin it again. */
export const ENTERED = '@entered';
/** Holds the earlier turns that `task.turns()` has given. The name goes on with their limit. */
export const TURNS = '@turns ';
/** Holds what a schema has made of the input or of a subtask's result. The name goes on with which of them. */
export const CHECKED = '@checked ';
/** Holds a `StoredPrompt`. The name goes on like that of the answer. */
export const PROMPT = '@prompt ';
/** The home stores a clean-up in a checkpoint of this name. Every reader gets its `ChildLink` as the body. */
export const ON_CANCEL = '@on-cancel';

/** The request of a model call. Each of its fields, and each item of a field that is a list, is a part. */
export interface StoredPrompt {
  /** The fields of the request, each with the digest of its part or with those of its items. */
  readonly fields: readonly (readonly [name: string, digests: string | readonly string[]])[];
  /** By digest: the JSON of the parts that no earlier prompt of the task has. */
  readonly parts: Readonly<Record<string, string>>;
}

export function nameOfPrompt(answer: string): string {
  return PROMPT + answer.slice(MODEL.length);
}

/** So many numbers fit into a name. */
const MAX_SHOWN_REUSES = 10;

export function nameOfReuses(calls: readonly number[]): string {
  const more = calls.length - MAX_SHOWN_REUSES;
  return `${REUSED}${calls.slice(0, MAX_SHOWN_REUSES).join(', ')}${more > 0 ? ` and ${more} more` : ''}`;
}

/** The name of a step of `task.tool()`: the tool, digests of its scope and input, a count, and a digest of the call's id. */
export const TOOL_STEP = /^(.+) ([0-9a-f]{4})([0-9a-f]{16}-\d+)(?: ([0-9a-f]{8}))?$/;
