/**
 * With this variable, Node reads all root certificates at its start, which takes four times as long then. These
 * tests start hundreds of processes, and reach no host outside.
 */
delete process.env.NODE_EXTRA_CA_CERTS;
