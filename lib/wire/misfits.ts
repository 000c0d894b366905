/**
 * A worker puts off a task whose input does not fit its schema by one of these pauses (ms). Their odd lengths tell that
 * step `later` from a handler's, without a new field.
 */
export const MISFIT_PAUSES: readonly number[] = [53, 101, 211, 503, 1009, 2003];
