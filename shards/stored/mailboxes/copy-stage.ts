/** The stages of a copy as its home sees it, and the changes between them. replication/README.md draws them. */

export type StageName =
  | 'lacking'
  | 'queued'
  | 'asking'
  | 'claiming'
  | 'filling'
  | 'halfFilled'
  | 'proposed'
  | 'whole'
  | 'takingOver';

export interface CopyStage {
  readonly name: StageName;
  /** The stages that may follow. */
  readonly next: readonly StageName[];
  /** The home waits for the answer to a request. */
  readonly hasRequest: boolean;
  /** The home sends messages to the copy. */
  readonly hasStream: boolean;
  /** The copy has every message of the mailbox. */
  readonly isWhole: boolean;
  /** Nothing is under way, so the home may ask for a copy. */
  readonly needsRequest: boolean;
}

type Trait = Exclude<keyof CopyStage, 'name' | 'next'>;

function stage(name: StageName, traits: readonly Trait[], next: readonly StageName[]): CopyStage {
  return {
    name,
    next,
    hasRequest: traits.includes('hasRequest'),
    hasStream: traits.includes('hasStream'),
    isWhole: traits.includes('isWhole'),
    needsRequest: traits.includes('needsRequest'),
  };
}

export const CopyStage: Readonly<Record<StageName, CopyStage>> = {
  /** There is no copy yet, or a request or a message has failed. */
  lacking: stage('lacking', ['needsRequest'], ['queued', 'asking']),
  /** No agent waits for the copy, so the home asks after those that came first. */
  queued: stage('queued', ['needsRequest'], ['lacking', 'asking']),
  asking: stage('asking', ['hasRequest'], ['lacking', 'claiming', 'filling']),
  /** The node has answered with a standby. The home checks that, and then asks again. */
  claiming: stage('claiming', [], ['lacking']),
  filling: stage('filling', ['hasStream'], ['lacking', 'halfFilled', 'proposed', 'whole']),
  /** The home was outranked or closed during the fill. Answers to messages in transit still count. */
  halfFilled: stage('halfFilled', ['hasStream'], ['lacking']),
  /** The copy is filled, and counts only after a vote. The home asks again, whether it wins or hears nothing. */
  proposed: stage('proposed', ['needsRequest'], ['lacking', 'queued', 'asking']),
  whole: stage('whole', ['hasStream', 'isWhole'], ['lacking', 'takingOver']),
  /** The home has asked the whole copy to take over, and has no answer yet. */
  takingOver: stage('takingOver', ['hasRequest', 'hasStream', 'isWhole'], ['whole', 'asking']),
};

export interface StageChange {
  readonly mailbox: string;
  readonly epoch: number;
  readonly from: StageName;
  readonly to: StageName;
}

/** For shards without a log, as in tests and simulations. A real shard logs the change, and goes on. */
export function rejectChange(change: StageChange): never {
  throw new Error(`A copy cannot change its stage like this: ${JSON.stringify(change)}`);
}
