/**
 * A suspended handler never goes on, so no `finally` clears its timers or those of its LLM client.
 * They would keep the process alive for many minutes. Settling the handler's calls is no remedy, because its `catch`
 * and its client's retries would then act. So the timers are noted, and lose their hold on the process when the agent ends.
 */

interface Timer {
  unref(): unknown;
}

/** One run of a handler. It outlives the attempt, and so must not refer to it. */
interface HandlerRun {
  readonly of: HandlerTimers;
  isAbandoned: boolean;
}

/** Timers that have been garbage collected leave the list when it has doubled, or has this length. */
const FIRST_SWEEP = 1024;

const hooks = globalThis.process?.getBuiltinModule?.('node:async_hooks');
const runs = hooks && new hooks.AsyncLocalStorage<HandlerRun>();

export class HandlerTimers {
  /** The first durable handler enables it. With promises tracked, it would slow down every `await` of the process. */
  static readonly #hook = hooks?.createHook({
    trackPromises: false,
    init: (_id, type, _trigger, resource) => {
      const run = type === 'Timeout' ? runs.getStore() : undefined;
      if (run !== undefined) run.of.#add(resource as Timer, run);
    },
  });
  #timers: { readonly timer: WeakRef<Timer>; readonly run: HandlerRun }[] = [];
  #sweepAt = FIRST_SWEEP;
  #isReleased = false;

  /** Runs the handler, and notes the timers that it sets, also after an `await`. */
  watch<T>(attempt: { onAbandoned: (() => void) | undefined }, handler: () => T): T {
    if (runs === undefined) return handler();
    HandlerTimers.#hook.enable();
    const run: HandlerRun = { of: this, isAbandoned: false };
    attempt.onAbandoned = () => {
      run.isAbandoned = true;
    };
    return runs.run(run, handler);
  }

  /** Call this when the agent has ended. The timers still fire, because a handler may have set one for a shared pool. */
  release(): void {
    for (const { timer, run } of this.#timers) if (run.isAbandoned) timer.deref()?.unref();
    this.#timers = [];
    this.#isReleased = true;
  }

  #add(timer: Timer, run: HandlerRun): void {
    // A timer that fires may set the next one.
    if (this.#isReleased && run.isAbandoned) timer.unref();
    if (this.#timers.push({ timer: new WeakRef(timer), run }) < this.#sweepAt) return;
    this.#timers = this.#timers.filter((one) => one.timer.deref() !== undefined);
    this.#sweepAt = Math.max(FIRST_SWEEP, 2 * this.#timers.length);
  }
}
