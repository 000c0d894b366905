/** Reads a JSON Web Token without verifying it. Any other text has no fields. Runs in browsers too. */

type Fields = Readonly<Record<string, unknown>>;

function partOf(token: string, index: number): Fields {
  try {
    const binary = atob(token.trim().split('.')[index].replaceAll('-', '+').replaceAll('_', '/'));
    return Object(
      JSON.parse(new TextDecoder().decode(Uint8Array.from(binary, (char) => char.charCodeAt(0)))),
    );
  } catch {
    return {};
  }
}

/** People copy a token together with the words that precede it in an HTTP header. */
export function bareToken(text: string): string {
  return text.trim().replace(/^(?:Authorization:\s*)?Bearer\s+/i, '');
}

export function headerIn(token: string): Fields {
  return partOf(token, 0);
}

export function claimsIn(token: string): Fields {
  return partOf(token, 1);
}

/** The token's `sub`, if it has one that is text. */
export function subjectIn(token: string): string | undefined {
  const { sub } = claimsIn(token);
  return typeof sub === 'string' ? sub : undefined;
}

/** An identity provider names its key (`kid`), because it changes keys. `flowbus token` never does. */
export function isFromProvider(token: string): boolean {
  return headerIn(token).kid !== undefined;
}
