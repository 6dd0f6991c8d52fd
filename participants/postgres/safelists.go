package postgres

// These lists give proofQuery what is known not to depend on the transaction. Whatever they lack is an obstacle,
// including all that a later version of the server adds. Except for timelessType, they are regular expressions.

const (
	// safeNodes are the kinds of nodes in a stored expression or view (primnodes.h and parsenodes.h in PostgreSQL) whose
	// value depends only on their operands. proofQuery also examines the functions, columns, tables and types that
	// they name. The operations 9 to 14 of SQLVALUEFUNCTION are CURRENT_USER and its kin, and the others are times.
	safeNodes = `VAR|CONST|PARAM|FUNCEXPR|NAMEDARGEXPR|OPEXPR|DISTINCTEXPR|NULLIFEXPR|SCALARARRAYOPEXPR|BOOLEXPR|NULLTEST|BOOLEANTEST|` +
		`CASE|WHEN|CASEEXPR|CASEWHEN|CASETESTEXPR|COALESCE|COALESCEEXPR|MINMAX|MINMAXEXPR|ARRAY|ARRAYEXPR|ROW|ROWEXPR|ROWCOMPARE|ROWCOMPAREEXPR|` +
		`SUBSCRIPTINGREF|FIELDSELECT|RELABELTYPE|COLLATE|COLLATEEXPR|CONVERTROWTYPEEXPR|ARRAYCOERCEEXPR|COERCEVIAIO|COERCETODOMAIN|COERCETODOMAINVALUE|` +
		`AGGREF|GROUPINGFUNC|WINDOWFUNC|SUBLINK|SQLVALUEFUNCTION :op (?:9|1[0-4])|` +
		`QUERY|TARGETENTRY|FROMEXPR|JOINEXPR|RANGETBLREF|RTE|RANGETBLENTRY|RANGETBLFUNCTION|RTEPERMISSIONINFO|ALIAS|` +
		`SORTGROUPCLAUSE|GROUPINGSET|WINDOWCLAUSE|ROWMARKCLAUSE|COMMONTABLEEXPR|SETOPERATIONSTMT`

	// safeSyntax are the keywords that look like a call, but have a grammar of their own. It lacks those that can
	// convert text to a type without a cast, such as XMLTABLE and JSON_VALUE.
	safeSyntax = `^(between|bit|char|character|coalesce|dec|decimal|exists|extract|float|greatest|grouping|interval|least|` +
		`normalize|nullif|numeric|overlay|position|row|substring|trim|values|varchar)$`

	// safeVolatileFunctions are the volatile functions of the server and its extensions that ignore the transaction.
	safeVolatileFunctions = `^(nextval|clock_timestamp|timeofday|random(_normal)?|gen_random_(uuid|bytes)|gen_salt|uuidv[47]|uuid_generate_v(1|1mc|4)|pg_sleep)$`

	// safeStableFunctions are the built-in functions that are stable only because they depend on the time zone, the
	// locale, the role or the output of a type. It lacks the input functions and those that fill a row from JSON,
	// which read "now" as a time. Each member's statement has its own statement_timestamp.
	safeStableFunctions = `^(anytextcat|textanycat|array_to_(json|string)|concat(_ws)?|convert(_from|_to)?|format|length|quote_(literal|nullable)|` +
		`money|numeric|regclass|enum_(first|last|range)|current_(database|schemas?|user)|session_user|has_\w+_privilege|` +
		`jsonb?_(agg|object_agg|build_array|build_object)|row_to_json|to_(char|date|jsonb?|number|timestamp)|` +
		`(jsonb?_)?to_tsvector|(plain|phrase|websearch_)?to_tsquery|ts_(headline|match_t[qt])|` +
		`date|time|timestamp|timestamptz|timezone|make_timestamptz|date_(add|subtract|part|trunc)|extract|overlaps|generate_series|in_range|` +
		`(date|timestamp|timestamptz)_(eq|ne|lt|le|gt|ge)_(date|timestamp|timestamptz)|timestamptz_(pl|mi)_interval|interval_pl_timestamptz|statement_timestamp)$`

	// timelessType is a condition on pg_type that holds if a value cannot contain a time. The categories are booleans,
	// enums, shapes, network addresses, numbers, strings, intervals and bit strings, and built-in types such as jsonb.
	timelessType = `typcategory IN ('B', 'E', 'G', 'I', 'N', 'S', 'T', 'V') OR typcategory IN ('U', 'Z') AND oid < 16384`
)
