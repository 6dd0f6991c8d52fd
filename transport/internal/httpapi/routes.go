package httpapi

import (
	"encoding/json"
	"fmt"
	"maps"
	"regexp"
	"slices"
	"strings"
)

// route is a path of the API, with the methods that it takes.
type route struct {
	// The path is literals[0], the value of parameters[0], literals[1], and so on.
	literals, parameters []string
	methods              []string
	rpcs                 map[string]string // the full gRPC method for each of methods
}

var inPath = regexp.MustCompile(`\{(\w+)\}`)

// routeTable has the routes in the order in which they are tried.
type routeTable []route

// parseRoutes returns the routes in an OpenAPI document.
func parseRoutes(openAPI []byte) (all routeTable) {
	var document struct {
		Paths map[string]map[string]struct {
			ID string `json:"operationId"`
		} `json:"paths"`
	}
	if err := json.Unmarshal(openAPI, &document); err != nil {
		panic(fmt.Sprintf("the embedded OpenAPI document: %v", err)) // A test parses the document.
	}
	for path, operations := range document.Paths {
		var parameters []string
		for _, m := range inPath.FindAllStringSubmatch(path, -1) {
			parameters = append(parameters, m[1])
		}
		methods := slices.Sorted(maps.Keys(operations))
		rpcs := map[string]string{}
		for i, method := range methods {
			methods[i] = strings.ToUpper(method)
			rpcs[methods[i]] = "/decree.v1." + strings.Replace(strings.TrimSuffix(operations[method].ID, "ByKey"), "_", "/", 1)
		}
		all = append(all, route{inPath.Split(path, -1), parameters, methods, rpcs})
	}
	// {txid}:commit must come before {txid}, which matches the same paths.
	slices.SortFunc(all, func(a, b route) int { return slices.Compare(b.literals, a.literals) })
	return all
}

// match returns the values of the route's parameters in a path.
func (r *route) match(path string) (values []string, ok bool) {
	if path, ok = strings.CutPrefix(path, r.literals[0]); !ok || len(r.parameters) == 0 {
		return nil, ok && path == ""
	}
	for i, literal := range r.literals[1:] {
		var value string
		if i == len(r.parameters)-1 {
			value, ok = strings.CutSuffix(path, literal)
		} else {
			value, path, ok = strings.Cut(path, literal)
		}
		if !ok || value == "" || strings.Contains(value, "/") {
			return nil, false
		}
		values = append(values, value)
	}
	return values, true
}

// find returns a path's route and the values of its parameters. Without a match, the route
// Has no methods.
func (t routeTable) find(path string) (*route, []string) {
	for i := range t {
		if values, ok := t[i].match(path); ok {
			return &t[i], values
		}
	}
	return &route{}, nil
}

// methodsOf returns the HTTP methods that a path supports, or nil if the path is unknown.
func (t routeTable) methodsOf(path string) []string {
	r, values := t.find(path)
	if strings.Contains(strings.Join(values, ""), ":") {
		return nil // It is probably a misspelled verb, as in {txid}:comit.
	}
	return r.methods
}

var singular = regexp.MustCompile(`/(transaction|participant|node)\b`)

// suggestPath suggests a correction for an unknown path, or returns "". It handles a missing version or
// plural, a trailing slash, and a slash instead of a colon.
func (t routeTable) suggestPath(path, method string) string {
	path = "/v1/" + strings.TrimPrefix(strings.Trim(path, "/"), "v1/")
	path = singular.ReplaceAllString(path, "/${1}s")
	last := strings.LastIndexByte(path, '/')
	for _, path := range []string{path, path[:last] + ":" + path[last+1:]} {
		if slices.Contains(t.methodsOf(path), method) {
			return path
		}
	}
	return ""
}

// noRoute returns the error message for an unknown path or an unsupported method.
func (t routeTable) noRoute(method, path string) string {
	if right := t.suggestPath(path, method); right != "" {
		return fmt.Sprintf("no such resource: %s %s; did you mean %s?", method, path, right)
	}
	if methods := t.methodsOf(path); methods != nil {
		return fmt.Sprintf("%s is not allowed on %s, which supports %s", method, path, strings.Join(methods, " and "))
	}
	return fmt.Sprintf("no such resource: %s %s; see /v1/openapi.json for all routes", method, path)
}
