/**
 * With NODE_EXTRA_CA_CERTS, Node reads all root certificates and takes three times as long to start. The tests
 * start hundreds of processes, and need no outside host.
 */
delete process.env.NODE_EXTRA_CA_CERTS;
