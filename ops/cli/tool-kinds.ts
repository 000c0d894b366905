/** The kinds of tools in the Agent Client Protocol. */
export const TOOL_KINDS = 'read edit delete move search execute think fetch switch_mode other'.split(' ');
