package decreesql

import (
	"slices"

	"github.com/decree-tx/decree/participants/mysql/mysqlerr"
)

// Error numbers that this package tests for, in addition to those in mysqlerr.
const (
	accessDenied      = 1044 // to the database
	unknownDatabase   = 1049
	duplicateEntry    = 1062
	tableAccessDenied = 1142
	noSuchTable       = 1146
	savepointGone     = 1305 // and the transaction with it
	xaDuplicate       = 1440 // the XA id is in use
)

// is reports whether err is one of these server errors.
func is(err error, numbers ...uint16) bool { return slices.Contains(numbers, mysqlerr.Number(err)) }
