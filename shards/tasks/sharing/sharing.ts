/** The rules of share links, at the home of their task. connections/http/share-links.ts serves those who hold one. */
import { FlowbusError } from '../../../lib/errors.js';
import { isEncrypted } from '../../../lib/wire/encrypted.js';
import { encryptedRefusal } from '../../../lib/wire/share.js';
import type { NewShare, OpenShare } from '../../live/control/queries/shares.js';
import type { Answer, Query } from '../../live/control/query.js';
import type { Reply, TaskQuery } from '../../live/control/task-query.js';
import type { TaskIndex } from '../index/task-index.js';
import { bodyOf, jsonBody } from '../life/messages.js';
import type { Tasks } from '../tasks.js';
import { checkNoRivalLink, isOwnQuestion, mayAnswer, shownBy } from './link-question.js';
import { ShareStore } from './store.js';

export class Sharing {
  readonly #tasks: Tasks;
  readonly #store: ShareStore;

  constructor(tasks: Tasks) {
    this.#tasks = tasks;
    this.#store = new ShareStore('link', tasks);
    tasks.admitShare = (index, query, reply) => this.#admit(index, query, reply);
  }

  async answer({ op, mailbox, request }: Query<'share'>): Promise<Answer<'share'>> {
    const index = this.#tasks.servedIndex(mailbox);
    if (request.action === 'make') return { op, link: await this.#make(index, request) };
    if (request.action === 'withdraw') {
      await this.#store.withdraw(index.home, request.address, request.hash);
      return { op, link: null };
    }
    const { state, entry, task } = this.#find(index, request.hash);
    const { address, expiresAt } = state;
    const maker = JSON.parse(Buffer.from(bodyOf(entry).data).toString());
    return { op, link: { address, maker, expiresAt, canAnswer: mayAnswer(state, task) } };
  }

  async #make(
    index: TaskIndex,
    { hash, address, createdAt, maker, answer, ttl, digest, run, step }: NewShare,
  ): Promise<OpenShare> {
    const task = index.find(address);
    if (task?.safe?.createdAt !== createdAt) throw new FlowbusError('UNKNOWN_TASK');
    for (const { entry } of task.timeline.all) {
      const { encoding, data } = bodyOf(entry);
      if (isEncrypted(encoding, data)) throw encryptedRefusal();
    }
    const expiresAt = this.#store.valid(index.home, hash)?.state.expiresAt ?? Date.now() + ttl;
    const answersAfter = answer ? task.safe.steps : null;
    const question = task.safe.question ?? undefined;
    const state = {
      hash,
      address,
      createdAt,
      owner: maker.name,
      expiresAt,
      answersAfter,
      question,
      digest,
      run,
      step,
    };
    checkNoRivalLink(
      state,
      this.#store.linksOf(index.home, address).filter((link) => link.createdAt === createdAt),
      task,
    );
    await this.#store.add(index.home, state, jsonBody(maker));
    return { address, maker, expiresAt, canAnswer: answer };
  }

  #find(index: TaskIndex, hash: string) {
    const stored = this.#store.valid(index.home, hash);
    const task = stored && index.find(stored.state.address);
    if (!task || task.record.createdAt !== stored.state.createdAt) throw new FlowbusError('UNKNOWN_LINK');
    return { ...stored, task };
  }

  /** An answer is written in the same cycle as this check, so only one can pass. A read is rechecked before each reply. */
  #admit(index: TaskIndex, { caller: { link = '' }, call }: TaskQuery, reply: Reply): Reply {
    const { state, task } = this.#find(index, link);
    if (call.call === 'step') {
      if (state.answersAfter === null)
        throw new FlowbusError('FORBIDDEN', 'This link only shows the task. Ask for one that may answer.');
      if (task.numberOfToken(call.token!) !== undefined) return reply;
      if (!mayAnswer(state, task)) throw new FlowbusError('LINK_USED');
      if (!isOwnQuestion(state, task, task.record.question)) throw new FlowbusError('NO_QUESTION');
      return reply;
    }
    const isValid = (): boolean => {
      if (this.#store.valid(index.home, link) !== null) return true;
      reply.fail(new FlowbusError('UNKNOWN_LINK'));
      return false;
    };
    return {
      answer: (answer) => isValid() && reply.answer(shownBy(state, task, answer)),
      pieces: (packed) => isValid() && reply.pieces(packed),
      fail: (error) => reply.fail(error),
    };
  }
}
