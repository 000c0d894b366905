/** Routes whose code lies outside shards/. The program that starts a node hands them over as plain data. */
import type { HttpRoute } from './routes.js';

export interface AddedRoute extends Pick<HttpRoute, 'path' | 'needs' | 'cors' | 'isLink'> {
  readonly methods: readonly ('GET' | 'POST' | 'DELETE')[];
  /** The URL of a module that exports a `Handler` under the name of each method. */
  readonly module: string;
}

/** The module is loaded at the first request that passes the checks, so an unused route costs nothing. */
export function rowOf({ methods, module, ...row }: AddedRoute): HttpRoute {
  const handlers = methods.map((method) => [
    method,
    async (...args: unknown[]) => (await import(module))[method](...args),
  ]);
  return { ...row, ...Object.fromEntries(handlers) };
}
