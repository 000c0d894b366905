/** Named members that take turns. Each operation is O(1). */

class Seat<T> {
  name = '';
  previous: Seat<T> = this;
  next: Seat<T> = this;
  readonly member: T;

  constructor(member: T) {
    this.member = member;
  }
}

export class Rotation<T> {
  readonly #seats = new Map<string, Seat<T>>();
  #first: Seat<T> | null = null;
  /** The seat that was left last. While workers keep up, every task would otherwise allocate a member. */
  #spare: Seat<T> | null = null;
  readonly #create: () => T;

  constructor(create: () => T) {
    this.#create = create;
  }

  /** The member whose turn it is. */
  get first(): T | undefined {
    return this.#first?.member;
  }

  get(name: string): T | undefined {
    return this.#seats.get(name)?.member;
  }

  /** Finds or adds a member. A new one goes last, so leaving and joining again gains no turn. */
  join(name: string): T {
    const known = this.get(name);
    if (known !== undefined) return known;
    const seat = this.#spare ?? new Seat(this.#create());
    this.#spare = null;
    this.#seat(name, seat);
    return seat.member;
  }

  /** The member must be empty, because `join` may reuse it. */
  leave(name: string): void {
    this.#spare = this.#seats.get(name)!;
    this.#seats.delete(name);
    this.#unlink(this.#spare);
  }

  /** Like `leave`, for a member that `putBack` may add again. */
  takeOut(name: string): T | undefined {
    const seat = this.#seats.get(name);
    if (seat === undefined) return undefined;
    this.#seats.delete(name);
    this.#unlink(seat);
    return seat.member;
  }

  putBack(name: string, member: T): void {
    this.#seat(name, new Seat(member));
  }

  /** Moves a member behind all others, and returns it. */
  endTurn(name: string): T | undefined {
    const seat = this.#seats.get(name);
    if (seat === undefined) return undefined;
    this.#unlink(seat);
    this.#append(seat);
    return seat.member;
  }

  /** In the order of their turns. */
  *[Symbol.iterator](): Generator<T> {
    for (let seat = this.#first!, left = this.#seats.size; left > 0; left--, seat = seat.next)
      yield seat.member;
  }

  #seat(name: string, seat: Seat<T>): void {
    seat.name = name;
    this.#seats.set(name, seat);
    this.#append(seat);
  }

  #append(seat: Seat<T>): void {
    this.#first ??= seat;
    seat.next = this.#first;
    seat.previous = this.#first.previous;
    seat.previous.next = seat;
    seat.next.previous = seat;
  }

  #unlink(seat: Seat<T>): void {
    if (this.#first === seat) this.#first = seat.next === seat ? null : seat.next;
    seat.previous.next = seat.next;
    seat.next.previous = seat.previous;
    seat.previous = seat;
    seat.next = seat;
  }
}
