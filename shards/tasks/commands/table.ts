/**
 * The operations on a task, by name. Each command is one function, which begins with its guard. Lists and deletions
 * are cluster queries instead.
 *
 * The wire has only three calls, `ask`, `step` and `read`, so clients and nodes pick the operation with flags.
 * `commandOf` decodes those when a call enters the task's home.
 */
import type { EventCall } from '../../../lib/wire/calls/tasks.js';
import type { Reply, TaskQuery } from '../../live/control/task-query.js';
import type { TaskIndex } from '../index/task-index.js';
import * as admin from './admin.js';
import * as asker from './asker.js';
import type { Command, CommandParts } from './command.js';
import { copySubtask } from './copy-subtask.js';
import { fork } from './fork.js';
import * as homes from './homes.js';
import * as parent from './parent.js';
import * as readers from './readers.js';
import * as worker from './worker.js';

const COMMANDS = {
  // The asker. A subtask's asker is the home of its parent.
  submit: asker.submit,
  answer: asker.tellHandler,
  addNote: asker.tellHandler,
  cancel: asker.cancel,
  retry: asker.retry,
  fork,

  // An admin, who also has the asker's commands.
  wake: admin.wake,

  // The worker that has the task.
  begin: worker.begin,
  reportProgress: worker.reportProgress,
  reportUsage: worker.reportUsage,
  writeText: worker.writeText,
  storeCheckpoint: worker.storeCheckpoint,
  askQuestion: worker.askQuestion,
  withdrawQuestion: worker.withdrawQuestion,
  admitModelCall: worker.admitModelCall,
  suspend: worker.suspend,
  putOff: worker.putOff,
  complete: worker.complete,
  fail: worker.fail,
  freeKey: worker.freeKey,
  changePlace: worker.changePlace,

  // A worker, about the subtasks of its task. The first three run at the parent's home, the others at the subtask's.
  submitSubtask: parent.submitSubtask,
  registerCleanUp: parent.registerCleanUp,
  passToSubtask: parent.passToSubtask,
  readSubtask: parent.readSubtask,
  awaitSubtask: parent.awaitSubtask,
  claimSubtask: parent.claimSubtask,

  // The home of another task of the same tree.
  chargeAccount: homes.chargeAccount,
  wakeParent: homes.wakeParent,
  watchSubtask: homes.watchSubtask,
  resumeSubtask: homes.resumeSubtask,
  copySubtask,

  // Anybody who may see the task.
  read: readers.read,
  unfollow: readers.unfollow,
} satisfies Record<string, Command<never>>;

type CommandName = keyof typeof COMMANDS;

const OF_STEP: Readonly<Record<EventCall['kind'], CommandName>> = {
  answer: 'answer',
  note: 'addNote',
  cancelled: 'cancel',
  retry: 'retry',
  fork: 'fork',
  wake: 'wake',
  begin: 'begin',
  progress: 'reportProgress',
  usage: 'reportUsage',
  text: 'writeText',
  checkpoint: 'storeCheckpoint',
  question: 'askQuestion',
  unanswered: 'withdrawQuestion',
  suspended: 'suspend',
  later: 'putOff',
  done: 'complete',
  failed: 'fail',
};

export function commandOf({ caller, call }: TaskQuery): CommandName {
  if (call.call === 'ask') {
    if (call.parent === undefined) return 'submit';
    return call.onCancel ? 'registerCleanUp' : 'submitSubtask';
  }
  if (call.parent !== undefined) return 'passToSubtask';
  if (call.call === 'step') return call.endedBy === undefined ? OF_STEP[call.kind] : 'copySubtask';
  if (caller.charge) return 'chargeAccount';
  if (caller.news) return 'wakeParent';
  if (caller.awaits) return 'watchSubtask';
  if (caller.resumes) return 'resumeSubtask';
  if (call.spends || call.reserve) return 'admitModelCall';
  if (call.stopped) return 'freeKey';
  if (call.place !== undefined) return 'changePlace';
  if (call.ends !== undefined) return 'unfollow';
  if (caller.parent === undefined) return 'read';
  return call.take ? 'claimSubtask' : call.wait ? 'awaitSubtask' : 'readSubtask';
}

/** Throws the errors that "Tasks" in docs/implementers/protocol.md lists, or passes them to `reply`. */
export function carryOut(index: TaskIndex, query: TaskQuery, reply: Reply, parts: CommandParts): void {
  (COMMANDS[commandOf(query)] as Command)(index, query, reply, parts);
}
