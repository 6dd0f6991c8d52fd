// Command openapi is a protoc plugin that describes the HTTP API as OpenAPI 3.1. The messages,
// the methods and all that is said of them are those of the .proto files, and the routes those of
// gateway.yaml; here is only how they look as JSON. TestResponsesMatchOpenAPI, in transport, holds
// the document against a node.
package main

import (
	"encoding/json/jsontext"
	"encoding/json/v2"
	"flag"
	"fmt"
	"os"
	"regexp"
	"slices"
	"strings"

	"go.yaml.in/yaml/v3"
	"google.golang.org/protobuf/compiler/protogen"
	"google.golang.org/protobuf/reflect/protoreflect"
	"google.golang.org/protobuf/types/pluginpb"
)

func main() {
	var flags flag.FlagSet
	routes := flags.String("routes", "gateway.yaml", "the file with the HTTP routes")
	protogen.Options{ParamFunc: flags.Set}.Run(func(plugin *protogen.Plugin) error {
		plugin.SupportedFeatures = uint64(pluginpb.CodeGeneratorResponse_FEATURE_PROTO3_OPTIONAL)
		d := &document{
			methods: map[protoreflect.FullName]*protogen.Method{},
			schemas: schemas{made: map[string]object{"Error": errorSchema}, enums: map[protoreflect.Name]*protogen.Enum{}},
		}
		for _, file := range plugin.Files {
			for _, enum := range file.Enums {
				d.schemas.enums[enum.Desc.Name()] = enum
			}
			for _, service := range file.Services {
				for _, method := range service.Methods {
					d.methods[method.Desc.FullName()] = method
				}
			}
		}
		if err := d.addRoutes(*routes); err != nil {
			return err
		}
		text, err := json.Marshal(d.whole(), jsontext.WithIndent("  "))
		if err != nil {
			return fmt.Errorf("write the document: %w", err)
		}
		_, err = plugin.NewGeneratedFile("openapi.json", "").Write(append(text, '\n'))
		return err
	})
}

// document is what is being made.
type document struct {
	methods map[protoreflect.FullName]*protogen.Method
	tags    []object
	paths   object // by path, then by method
	schemas schemas
}

func (d *document) whole() object {
	return of(
		"openapi", "3.1.0",
		"info", of(
			"title", "decree",
			"version", "1",
			"summary", "One transaction over several databases and services: all of them commit, or none.",
			"description", "Every node serves the whole API. Unknown fields and parameters are rejected.",
		),
		"servers", []object{of("url", "/", "description", "The node that served this document.")},
		"security", []object{of(), of("token", []string{}), of("certificate", []string{})},
		"tags", append(d.tags, of("name", "Node", "description", "Health checks and the API description. These need no authentication.")),
		"paths", append(d.paths, nodePaths...),
		"components", of(
			"securitySchemes", of(
				"token", of("type", "http", "scheme", "bearer", "description", "A token listed in the nodes' access file."),
				"certificate", of("type", "mutualTLS", "description", "A client certificate that is signed by the cluster's CA and names a role."),
			),
			"responses", of("Error", of("description", "The request was rejected or failed. `reason` holds a machine-readable error code.", "content", jsonOf(ref("Error")))),
			"schemas", d.schemas.sorted(),
		),
	)
}

func jsonOf(schema object) object { return of("application/json", of("schema", schema)) }

// addRoutes reads the routes from the file that the gateway's generator reads.
func (d *document) addRoutes(file string) error {
	text, err := os.ReadFile(file)
	if err != nil {
		return fmt.Errorf("read the routes: %w", err)
	}
	var config struct {
		HTTP struct {
			Rules []rule `yaml:"rules"`
		} `yaml:"http"`
	}
	if err := yaml.Unmarshal(text, &config); err != nil {
		return fmt.Errorf("read %s: %w", file, err)
	}
	for _, r := range config.HTTP.Rules {
		method := d.methods[protoreflect.FullName(r.Selector)]
		if method == nil {
			return fmt.Errorf("%s: no method %s", file, r.Selector)
		}
		if err := d.addOperation(r, "", method); err != nil {
			return err
		}
		for _, byKey := range r.Additional {
			if err := d.addOperation(byKey, "ByKey", method); err != nil {
				return err
			}
		}
	}
	return nil
}

// rule is a route in gateway.yaml. It has a path for one HTTP method.
type rule struct {
	Selector, Body         string
	Get, Put, Post, Delete string
	// Additional has the route that takes a key instead of a txid.
	Additional []rule `yaml:"additional_bindings"`
}

func (r rule) route() (verb, path string) {
	switch {
	case r.Get != "":
		return "get", r.Get
	case r.Put != "":
		return "put", r.Put
	case r.Post != "":
		return "post", r.Post
	default:
		return "delete", r.Delete
	}
}

// addOperation describes a route. variant distinguishes the routes of one method.
func (d *document) addOperation(r rule, variant string, method *protogen.Method) error {
	verb, path := r.route()
	body := r.Body
	service, name := method.Parent, string(method.Desc.Name())
	tag := string(service.Desc.Name())
	if !slices.ContainsFunc(d.tags, func(t object) bool { return t[0].value == tag }) {
		about, _, _ := strings.Cut(aboutNamed(tag, service.Comments), "\n")
		d.tags = append(d.tags, of("name", tag, "description", about))
	}
	about := aboutNamed(name, method.Comments)
	if about == "" {
		return fmt.Errorf("%s has no comment", method.Desc.FullName())
	}
	summary, more, _ := strings.Cut(strings.TrimSuffix(about, "."), ". ")
	operation := of("operationId", tag+"_"+name+variant, "tags", []string{tag}, "summary", summary)
	if more != "" {
		operation = append(operation, field{"description", about})
	}

	path, parameters, bound := d.pathParameters(path, method.Input)
	if body != "*" {
		for _, f := range method.Input.Fields {
			if field := string(f.Desc.Name()); !bound[field] && field != body {
				parameters = append(parameters, d.parameter(f, "query"))
			}
		}
	}
	response := d.response(method)
	if name := method.Desc.FullName(); name == "decree.v1.Transactions.Submit" || name == "decree.v1.Transactions.Begin" {
		parameters = append(parameters, keyHeader)
		response = append(response, field{"headers", replayedHeader})
	}
	if method.Desc.FullName() == "decree.v1.Transactions.Enlist" {
		parameters = append(parameters, callIDHeader, appendHeader)
	}
	if len(parameters) > 0 {
		operation = append(operation, field{"parameters", parameters})
	}
	if body != "" {
		input := method.Input
		if body != "*" {
			input = fieldOf(input, body).Message
		}
		schema := d.schemas.request(input, bound)
		operation = append(operation, field{"requestBody", of("required", len(required[input.Desc.Name()]) > 0 || variant != "", "content", jsonOf(schema))})
	}
	failed := of("$ref", "#/components/responses/Error")
	operation = append(operation, field{"responses", of("200", response, "4XX", failed, "5XX", failed)})
	d.addPath(path, field{verb, operation})
	return nil
}

// aboutNamed is a comment without the name that it begins with: "Submit runs ..." is "Runs ...",
// and "Status is the ..." is "The ...".
func aboutNamed(name string, c protogen.CommentSet) string {
	about := strings.TrimPrefix(strings.TrimPrefix(sentences(c.Leading), name+" "), "is ")
	return strings.ToUpper(about[:min(1, len(about))]) + about[min(1, len(about)):]
}

func (d *document) addPath(path string, operation field) {
	for i := range d.paths {
		if d.paths[i].name == path {
			d.paths[i].value = append(d.paths[i].value.(object), operation)
			return
		}
	}
	d.paths = append(d.paths, field{path, object{operation}})
}

var inPath = regexp.MustCompile(`\{(?:\w+\.)?(\w+)\}`)

// pathParameters returns a path with the names of its parameters, these, and their names. One that
// belongs to a message in the request, such as participant.name, has its last name.
func (d *document) pathParameters(path string, input *protogen.Message) (string, []object, map[string]bool) {
	var parameters []object
	bound := map[string]bool{}
	for _, m := range inPath.FindAllStringSubmatch(path, -1) {
		of := input
		if outer, _, inner := strings.Cut(strings.Trim(m[0], "{}"), "."); inner {
			of = fieldOf(input, outer).Message
		}
		parameters = append(parameters, d.parameter(fieldOf(of, m[1]), "path"))
		bound[m[1]] = true
	}
	return inPath.ReplaceAllString(path, "{$1}"), parameters, bound
}

func (d *document) parameter(f *protogen.Field, in string) object {
	p := of("name", string(f.Desc.Name()), "in", in)
	if in == "path" {
		p = append(p, field{"required", true})
	}
	return p.with("description", sentences(f.Comments.Leading, f.Comments.Trailing)).with("schema", d.schemas.sent(f))
}

func (d *document) response(method *protogen.Method) object {
	schema := d.schemas.answer(method.Output)
	if !method.Desc.IsStreamingServer() {
		return of("description", "A successful response.", "content", jsonOf(schema))
	}
	event := of("type", "object", "properties", of("result", schema, "error", ref("Error")))
	return of("description", "A stream with one JSON object per line, or one event per object with `Accept: text/event-stream`. It continues until the client closes it. An error ends the stream.",
		"content", of("application/json", of("schema", event), "text/event-stream", of("schema", event)))
}

func fieldOf(m *protogen.Message, name string) *protogen.Field {
	return m.Fields[slices.IndexFunc(m.Fields, func(f *protogen.Field) bool { return string(f.Desc.Name()) == name })]
}

// sentences are a comment's, with a line for each paragraph.
func sentences(comments ...protogen.Comments) string {
	var paragraphs []string
	for _, c := range comments {
		for paragraph := range strings.SplitSeq(string(c), "\n\n") {
			if words := strings.Fields(paragraph); len(words) > 0 {
				paragraphs = append(paragraphs, strings.Join(words, " "))
			}
		}
	}
	return strings.Join(paragraphs, "\n")
}
