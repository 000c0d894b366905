/** The asker and tenant whose turn a task uses, see fair-lane.ts. */
export interface Party {
  readonly asker: string;
  readonly tenant?: string | undefined;
  /** The task's `tenantConcurrency`, see tenant-limits.ts. */
  readonly concurrency?: number | undefined;
  /** With `concurrency`: these fields of the task's record. */
  readonly createdAt?: number | undefined;
  readonly declaredAt?: number | undefined;
  /** The task was submitted earlier, so its `concurrency` may be out of date. */
  readonly isRetry?: boolean | undefined;
}
