// Package differential has only tests. They run generated statements on PostgreSQL, MariaDB and MySQL, once directly
// and once as branches, and check that decree allows no result that the server alone forbids. They also compare
// batches with separate transactions, on drawn schemas, during migrations, and beside another application.
//
// DECREE_TEST_SEED selects the cases, and each tier runs more of them.
package differential
