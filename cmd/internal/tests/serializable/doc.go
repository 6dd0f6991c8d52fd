// Package serializable has only tests. They run random transactions over three PostgreSQL servers while nodes and
// databases fail, and search the dependency graph of the committed ones for cycles.
package serializable
