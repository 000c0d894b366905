/** ops/build/dashboard.ts writes this module from the sources in page/ and link/. */
export interface Bundle {
  readonly script: string;
  readonly style: string;
}

export const DASHBOARD: Bundle;
export const LINK: Bundle;
