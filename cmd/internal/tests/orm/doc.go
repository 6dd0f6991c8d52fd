// Package orm tests the Python, Node and Go libraries with real ORMs, databases and nodes.
//
// Each language has a scenario program that does its database work through an ORM and the
// installed library. A program reads one JSON request per line and writes one JSON response per
// line, so the same scenarios run on every stack. program_test.go defines both messages. The
// programs contain no failure code: the tests inject faults in proxies in front of the nodes
// (proxy_test.go) and the databases (wire_test.go), and oracle_test.go checks the result.
//
// The tests install packages from conda-forge, PyPI, npm and Maven Central, so none of them is quick.
package orm
