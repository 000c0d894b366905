/** The names that the SDKs, the command line and the broker make up. Browsers load this file. */

const GENERATED =
  /^(?:agent-(?:[01][0-9a-z]{6}){2}|cli-[0-9a-f]{8}|py-[0-9a-f]{16}|guest-\d+-[0-9a-z]+-[0-9a-z]+)(?:~[0-9a-f]{16})?$/;

/** The next run of the same program gets another such name. */
export function isGeneratedName(name: string): boolean {
  return GENERATED.test(name);
}
