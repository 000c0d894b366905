/** The primary needs this limit too, and must not load the HTTP server for it. */

/** The limit for one request's headers. Cookies and single sign-on tokens alone can take 16 KiB. */
export const MAX_HEADER_BYTES = 32 * 1024;
