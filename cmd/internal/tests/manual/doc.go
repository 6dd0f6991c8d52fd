// Package manual checks the documentation against the product: the commands, files and tests that
// pages name must exist, and their examples must work as written.
package manual
