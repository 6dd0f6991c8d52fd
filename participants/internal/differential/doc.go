// Package differential has only tests. They run generated statements on PostgreSQL, MariaDB and MySQL, once directly
// and once as branches, and check that decree allows no result that the server alone forbids. They also compare
// batches with separate transactions, on drawn schemas, during migrations, and beside another application.
//
// DECREE_TEST_SEED selects the cases, and DECREE_TEST_FULL runs many more of them (make differential).
package differential
