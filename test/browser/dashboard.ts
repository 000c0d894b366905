/** Opens the dashboard in Chromium, and finds things on it by their roles and names, as a person does. */
import assert from 'node:assert/strict';
import { join } from 'node:path';
import { setTimeout as sleep } from 'node:timers/promises';
import { type Browser, type BrowserContextOptions, chromium, type Locator, type Page } from 'playwright-core';
import { until } from '../support/until.js';
import { CHROMIUM, FLAGS } from './chromium.js';

/** The browser resolves this name to 127.0.0.1. The broker takes its origin for that of another machine. */
export const FAR_HOST = 'bus.test';
export const VIEWS = [
  'Work',
  'Tasks',
  'Schedules',
  'Usage',
  'Quotas',
  'Agents',
  'Messages',
  'Mailboxes',
  'Dead letters',
  'Recovery',
  'Nodes',
  'Charts',
];
export const PHONE = { viewport: { width: 360, height: 740 }, isMobile: true, hasTouch: true };
/** Milliseconds. */
const RESEND = 3000;

export class Tab {
  readonly page: Page;
  /** The URL of each request so far. */
  readonly requests: string[] = [];
  /** The URL of each request so far that may change something. */
  readonly #changes: string[] = [];
  /** The URLs of the taps that are open now. */
  readonly taps = new Map<object, string>();

  constructor(page: Page) {
    this.page = page;
    page.on('request', (request) => {
      this.requests.push(request.url());
      if (!['GET', 'HEAD'].includes(request.method())) this.#changes.push(request.url());
      if (request.url().includes('/v1/tap')) this.taps.set(request, request.url());
    });
    page.on('requestfailed', (request) => this.taps.delete(request));
    page.on('requestfinished', (request) => this.taps.delete(request));
  }

  get dialog(): Locator {
    return this.page.getByRole('dialog');
  }

  button(name: string, within: Page | Locator = this.page): Locator {
    return within.getByRole('button', { name, exact: true });
  }

  /** The rows of a panel's table that contain `text`. */
  rows(panel: string, text?: string): Locator {
    const region = this.page.getByRole('region', { name: panel, exact: true });
    return region.locator('tbody tr:not(dialog tr)').filter({ hasText: text });
  }

  search(label: string, text: string): Promise<void> {
    return this.page.getByRole('searchbox', { name: label }).fill(text);
  }

  sees(text: string | RegExp, within: Page | Locator = this.page): Promise<void> {
    return within.getByText(text).first().waitFor();
  }

  /** Checks that the page has none of these buttons. Wait for their surroundings first. */
  async lacks(...names: string[]): Promise<void> {
    for (const name of names) assert.equal(await this.button(name).count(), 0, name);
  }

  /** Calls `send` until the page shows `target`. The tap is a sample, and promises no single message. */
  async tapped(target: Locator, send: () => unknown): Promise<void> {
    await eventually(async () => {
      await send();
      await target.first().waitFor({ timeout: RESEND });
    });
  }

  async go(view: string): Promise<void> {
    const link = this.page.getByRole('navigation').getByRole('link', { name: view });
    await link.click();
    await link.and(this.page.locator('[aria-current]')).waitFor();
  }

  async signIn(token: string): Promise<void> {
    await this.page.getByLabel('Token').fill(token);
    await this.page.keyboard.press('Enter');
  }

  /** Resolves when the list of messages is live, and the page has only the taps with these queries. */
  async tapping(...queries: string[]): Promise<void> {
    const wanted = (queries.length > 0 ? queries : ['']).sort().join();
    const open = (): string =>
      [...this.taps.values()]
        .map((url) => new URL(url).search)
        .sort()
        .join();
    await until('the taps', () => this.taps.size > 0 && open() === wanted);
    await this.sees(/^(live|following)$/, this.page.locator('header'));
  }

  /** Presses Tab until `target` has the focus, and then Enter. Unlike a click, that also works if `target` has just moved. */
  async press(target: Locator): Promise<void> {
    await target.waitFor();
    for (let presses = 0; !(await target.evaluate((element) => element.matches(':focus'))); presses++) {
      assert.ok(presses < 100, `the keyboard does not reach ${target}`);
      await this.page.keyboard.press('Tab');
    }
    await target.and(this.page.locator(':not([aria-disabled=true])')).press('Enter');
  }

  /**
   * Clicks the middle of `target` twice, `gap` ms apart. The second click waits for `between` too. Each event carries
   * its planned time, so a loaded machine cannot stretch the gap.
   */
  async clickTwice(target: Locator, gap: number, between?: () => Promise<unknown>): Promise<void> {
    const click = await this.aimAt(target);
    const began = Date.now();
    await click(began);
    await Promise.all([sleep(gap), between?.()]);
    await click(began + gap);
  }

  /** Resolves with a function that clicks the place where `target` is now, whatever is there by then. */
  async aimAt(target: Locator): Promise<(time: number) => Promise<void>> {
    await target.click({ trial: true });
    const { x, y, width, height } = (await target.boundingBox())!;
    const session = await this.page.context().newCDPSession(this.page);
    const event = { x: x + width / 2, y: y + height / 2, button: 'left', clickCount: 1 } as const;
    return async (time) => {
      for (const type of ['mousePressed', 'mouseReleased'] as const)
        await session.send('Input.dispatchMouseEvent', { ...event, type, timestamp: time / 1000 });
    };
  }

  /** The last word in the path of each request for a change, such as `answer`, up to this moment. */
  async changes(): Promise<string[]> {
    const marker = this.page.waitForRequest('**/healthz');
    await this.page.evaluate(() => void fetch('/healthz').catch(() => {}));
    await marker;
    return this.#changes.map((url) => new URL(url).pathname.split('/').at(-1)!);
  }

  /** Opens the same address in another tab of this browser. */
  async duplicate(): Promise<Tab> {
    const tab = new Tab(await this.page.context().newPage());
    await tab.page.goto(this.page.url());
    return tab;
  }

  /** Holds back the requests that match, until the returned function is called. */
  async hold(url: RegExp): Promise<() => void> {
    const { promise, resolve } = Promise.withResolvers<void>();
    await this.page.route(url, (route) => promise.then(() => route.continue()).catch(() => {}));
    return resolve;
  }

  /** Saves a screenshot if DASHBOARD_PICTURES names a folder. */
  async picture(name: string): Promise<void> {
    const folder = process.env.DASHBOARD_PICTURES;
    // Hiding the caret would need a style that the page's policy forbids.
    if (folder) await this.page.screenshot({ path: join(folder, `${name}.png`), caret: 'initial' });
  }
}

/**
 * Repeats `check` until it passes. After a stall of the machine, the page shows one incomplete answer, and the tap may
 * lose a sample.
 */
export async function eventually(check: () => Promise<void>): Promise<void> {
  let failure: unknown;
  const failed = (error: unknown): boolean => {
    failure = error;
    return false;
  };
  await until(
    () => String(failure),
    () => check().then(() => true, failed),
    { limit: 60_000 },
  );
}

export function untilCount(locator: Locator, count: number): Promise<void> {
  return until(`${count} of ${locator}`, async () => (await locator.count()) === count);
}

/** Adds hooks for one browser to the current `describe`. An exception or a breach of the policy fails the test. */
export function useBrowser(): (url: string, options?: BrowserContextOptions) => Promise<Tab> {
  let browser: Browser;
  const errors: string[] = [];
  before(async () => {
    assert.ok(CHROMIUM, 'install chromium (Debian: apt-get install chromium)');
    const args = [...FLAGS, `--host-resolver-rules=MAP ${FAR_HOST} 127.0.0.1`];
    browser = await chromium.launch({ executablePath: CHROMIUM, args });
  });
  afterEach(async () => {
    await Promise.all(browser.contexts().map((context) => context.close()));
    assert.deepEqual(errors.splice(0), []);
  });
  after(() => browser?.close());
  return async (url, options) => {
    const context = await browser.newContext({ viewport: { width: 1280, height: 760 }, ...options });
    context.on('weberror', (error) => errors.push(String(error.error().stack)));
    context.on('console', (message) => {
      // Chromium also logs each response with an error status.
      if (message.type() === 'error' && !message.text().startsWith('Failed to load'))
        errors.push(message.text());
    });
    const tab = new Tab(await context.newPage());
    await tab.page.goto(url);
    return tab;
  };
}
