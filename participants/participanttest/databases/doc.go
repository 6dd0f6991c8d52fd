// Package databases starts temporary PostgreSQL, MariaDB and MySQL servers. Each has its own
// directory and listens on a Unix socket, and optionally on a loopback port.
//
// [Start] creates a server in about a second, from a template that is cached for each version.
// [Server.Kill], [Server.Suspend] and [Server.Restart] simulate failures. [Server.Close] removes
// the server and its files. They are also removed if the calling process exits or is killed without
// closing: each server has a guard process, which cleans up when its pipe from the caller closes.
//
// The package uses the servers' own client programs instead of a Go driver, and is independent of
// decree's protocol. It does not import package testing, so commands can use it too. It needs
// Linux's /proc and the server programs, which scripts/test-databases.sh installs.
package databases
