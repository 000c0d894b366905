/**
 * Binary search. Code that searches for each message writes the loop out, because `ahead` costs a closure.
 */

/**
 * The first of 0 to `length` - 1 for which `ahead` is false, by binary search; `length` when there is none.
 */
export function partition(length: number, ahead: (i: number) => boolean): number {
  let low = 0;
  let high = length;
  while (low < high) {
    const middle = (low + high) >>> 1;
    if (ahead(middle)) low = middle + 1;
    else high = middle;
  }
  return low;
}
