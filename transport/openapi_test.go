package transport

// These tests check that the OpenAPI document is valid, and that its routes, fields and
// values match what a node accepts and returns.

import (
	"bytes"
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"os"
	"strings"
	"testing"
	"time"

	"github.com/santhosh-tekuri/jsonschema/v6"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"
	"google.golang.org/protobuf/reflect/protoregistry"
	"google.golang.org/protobuf/types/dynamicpb"
	"google.golang.org/protobuf/types/known/durationpb"
	"google.golang.org/protobuf/types/known/structpb"
	"google.golang.org/protobuf/types/known/timestamppb"
)

// document holds the parts of the OpenAPI document that the tests use.
type document struct {
	Paths map[string]map[string]struct {
		OperationID string
	}
	Components struct {
		Schemas map[string]struct {
			Properties           map[string]any
			AdditionalProperties any
			Examples             []json.RawMessage
		}
	}
}

func readDocument(t *testing.T) (d document) {
	t.Helper()
	if err := json.Unmarshal(openAPI, &d); err != nil {
		t.Fatal(err)
	}
	return d
}

// schemasOf returns the document's schemas, modified to reject undocumented fields.
func schemasOf(t *testing.T) func(pointer string) *jsonschema.Schema {
	t.Helper()
	whole := parse(t, openAPI)
	seal(whole)
	c := jsonschema.NewCompiler()
	c.AssertFormat()
	if err := c.AddResource("openapi.json", whole); err != nil {
		t.Fatal(err)
	}
	return func(pointer string) *jsonschema.Schema {
		schema, err := c.Compile("openapi.json#" + pointer)
		if err != nil {
			t.Fatal(err)
		}
		return schema
	}
}

func parse(t *testing.T, text []byte) any {
	t.Helper()
	v, err := jsonschema.UnmarshalJSON(bytes.NewReader(text))
	if err != nil {
		t.Fatalf("%v in %s", err, text)
	}
	return v
}

func seal(v any) {
	switch v := v.(type) {
	case []any:
		for _, inner := range v {
			seal(inner)
		}
	case map[string]any:
		for _, inner := range v {
			seal(inner)
		}
		_, fields := v["properties"].(map[string]any)
		if _, says := v["additionalProperties"]; fields && !says && v["type"] == "object" {
			v["additionalProperties"] = false
		}
	}
}

// This test validates the document against the OpenAPI Initiative's schema, and its schemas against
// the JSON Schema metaschema.
func TestOpenAPIDocumentIsValid(t *testing.T) {
	text, err := os.ReadFile("testdata/openapi-3.1.schema.json")
	if err != nil {
		t.Fatal(err)
	}
	c := jsonschema.NewCompiler()
	if err := c.AddResource("openapi-3.1", parse(t, text)); err != nil {
		t.Fatal(err)
	}
	schema, err := c.Compile("openapi-3.1")
	if err != nil {
		t.Fatal(err)
	}
	if err := schema.Validate(parse(t, openAPI)); err != nil {
		t.Error(err)
	}
	compile := schemasOf(t)
	for name := range readDocument(t).Components.Schemas {
		compile("/components/schemas/" + name)
	}
}

// A node serves every documented path and method, and no other method on those paths.
func TestRoutesMatchOpenAPI(t *testing.T) {
	n := (&testNetwork{}).leader(t, "n1")
	for path, operations := range readDocument(t).Paths {
		for _, method := range []string{"GET", "PUT", "POST", "DELETE", "PATCH"} {
			_, documented := operations[strings.ToLower(method)]
			if documented && strings.HasSuffix(path, ":watch") {
				continue // A watch waits for events, and other tests cover it.
			}
			at := strings.NewReplacer("{branch}", "1", "{", "", "}", "").Replace(path)
			req, err := http.NewRequestWithContext(t.Context(), method, n.web+at, http.NoBody)
			if err != nil {
				t.Fatal(err)
			}
			res, err := http.DefaultClient.Do(req)
			if err != nil {
				t.Fatal(err)
			}
			text, err := io.ReadAll(res.Body)
			if err != nil {
				t.Fatal(err)
			}
			res.Body.Close()
			if there := !bytes.Contains(text, []byte("NO_SUCH_METHOD")); there != documented {
				t.Errorf("%s %s: documented: %t; %s %s", method, at, documented, res.Status, text)
			}
			if allow := res.Header.Get("Allow"); !documented && (allow == "" || strings.Contains(allow, method)) {
				t.Errorf("%s %s: Allow: %s", method, at, allow)
			}
		}
	}
}

// Each response schema lists every possible field, and requires only those that are always present.
func TestResponsesMatchOpenAPI(t *testing.T) {
	compile := schemasOf(t)
	seen := 0
	for path, operations := range readDocument(t).Paths {
		for verb, operation := range operations {
			service, name, _ := strings.Cut(operation.OperationID, "_")
			found, err := protoregistry.GlobalFiles.FindDescriptorByName(protoreflect.FullName("decree.v1." + service + "." + name))
			if err != nil {
				continue // not an RPC, such as healthz
			}
			seen++
			method, _ := found.(protoreflect.MethodDescriptor)
			at := "/paths/" + strings.ReplaceAll(path, "/", "~1") + "/" + verb + "/responses/200/content/application~1json/schema"
			empty, full := dynamicpb.NewMessage(method.Output()), dynamicpb.NewMessage(method.Output())
			fill(full)
			for _, m := range []proto.Message{empty, full} {
				text := answerOf(t, m, method.IsStreamingServer())
				if err := compile(at).Validate(parse(t, text)); err != nil {
					t.Errorf("%s %s: %v\n%s", verb, path, err, text)
				}
			}
		}
	}
	if seen < 20 {
		t.Errorf("only %d methods", seen)
	}
}

// answerOf converts a message to its generated Go type and encodes it as the gateway does.
func answerOf(t *testing.T, m proto.Message, stream bool) []byte {
	t.Helper()
	binary, err := proto.Marshal(m)
	if err != nil {
		t.Fatal(err)
	}
	kind, err := protoregistry.GlobalTypes.FindMessageByName(m.ProtoReflect().Descriptor().FullName())
	if err != nil {
		t.Fatal(err)
	}
	answer := kind.New().Interface()
	if err := proto.Unmarshal(binary, answer); err != nil {
		t.Fatal(err)
	}
	text, err := WriteJSON(answer)
	if stream {
		text = fmt.Appendf(nil, `{"result":%s}`, text)
	}
	if err != nil {
		t.Fatal(err)
	}
	return text
}

// fill sets every field of a message to a non-zero value.
func fill(m protoreflect.Message) {
	fields := m.Descriptor().Fields()
	for i := range fields.Len() {
		switch f := fields.Get(i); {
		case f.IsMap():
			m.Mutable(f).Map().Set(protoreflect.ValueOfString("bank-a").MapKey(), sampleOf(f.MapValue(), nil))
		case f.IsList():
			list := m.Mutable(f).List()
			list.Append(sampleOf(f, list.NewElement))
		default:
			m.Set(f, sampleOf(f, func() protoreflect.Value { return m.NewField(f) }))
		}
	}
}

func sampleOf(f protoreflect.FieldDescriptor, message func() protoreflect.Value) protoreflect.Value {
	switch f.Kind() {
	case protoreflect.MessageKind:
		v := message()
		if text, known := wellKnown[f.Message().FullName()]; known {
			if binary, err := proto.Marshal(text); err != nil || proto.Unmarshal(binary, v.Message().Interface()) != nil {
				panic(fmt.Sprint(f.FullName(), err))
			}
		} else {
			fill(v.Message())
		}
		return v
	case protoreflect.EnumKind:
		values := f.Enum().Values()
		return protoreflect.ValueOfEnum(values.Get(values.Len() - 1).Number())
	case protoreflect.BoolKind:
		return protoreflect.ValueOfBool(true)
	case protoreflect.Int32Kind:
		return protoreflect.ValueOfInt32(7)
	case protoreflect.Uint32Kind:
		return protoreflect.ValueOfUint32(7)
	case protoreflect.Uint64Kind:
		return protoreflect.ValueOfUint64(1 << 60)
	case protoreflect.DoubleKind:
		return protoreflect.ValueOfFloat64(0.5)
	case protoreflect.BytesKind:
		return protoreflect.ValueOfBytes([]byte(`{"alice":"70"}`))
	default:
		return protoreflect.ValueOfString("x")
	}
}

var wellKnown = map[protoreflect.FullName]proto.Message{
	"google.protobuf.Timestamp": timestamppb.New(time.Unix(1, 5)),
	"google.protobuf.Duration":  durationpb.New(1500 * time.Millisecond),
	"google.protobuf.Struct":    &structpb.Struct{Fields: map[string]*structpb.Value{"path": structpb.NewStringValue("x")}},
}

// This covers errors from a call, an unknown route and a stream.
func TestErrorsMatchOpenAPI(t *testing.T) {
	n, schema := (&testNetwork{}).leader(t, "n1"), schemasOf(t)("/components/schemas/Error")
	for _, at := range []string{"/v1/orders", "/v1/transactions/x", "/v1/transactions:watch?txid=x", "/v1/transactions/" + txid(t).String()} {
		_, answer := n.curl(t, http.MethodGet, at, "")
		if err := schema.Validate(answer); err != nil || answer["reason"] == nil {
			t.Errorf("%s: %v in %v", at, err, answer)
		}
	}
}

// Every documented request field is accepted, and the examples can be submitted unchanged.
func TestRequestsMatchOpenAPI(t *testing.T) {
	d, compile := readDocument(t), schemasOf(t)
	n := (&testNetwork{}).leader(t, "n1")
	fields := 0
	for name, schema := range d.Components.Schemas {
		if schema.AdditionalProperties != false {
			continue // a response schema
		}
		kind, err := protoregistry.GlobalTypes.FindMessageByName(protoreflect.FullName("decree.v1." + strings.TrimPrefix(name, "New")))
		if name == "NewBranch" {
			kind, err = protoregistry.GlobalTypes.FindMessageByName("decree.v1.NewBranch")
		}
		if err != nil {
			t.Fatal(err)
		}
		for field, about := range schema.Properties {
			fields++
			text, err := json.Marshal(map[string]any{field: sample(about)})
			if err != nil {
				t.Fatal(err)
			}
			if err := ReadJSON(text, kind.New().Interface()); err != nil {
				t.Errorf("%s: %s: %v", name, text, err)
			}
		}
		for _, example := range schema.Examples {
			if err := compile("/components/schemas/" + name).Validate(parse(t, example)); err != nil {
				t.Error(err)
			}
			if status, answer := n.curl(t, http.MethodPost, "/v1/transactions", string(example)); status != http.StatusOK {
				t.Errorf("%s: %d %v", example, status, answer)
			}
		}
	}
	if len(n.coordinator.ids()) != 1 || fields < 20 {
		t.Errorf("%d examples and %d fields", len(n.coordinator.ids()), fields)
	}
}

// sample returns a value that matches a schema, preferring its last enum value or example.
func sample(schema any) any {
	s, _ := schema.(map[string]any)
	for _, of := range []string{"enum", "examples"} {
		if values, ok := s[of].([]any); ok {
			return values[len(values)-1]
		}
	}
	switch {
	case s["$ref"] != nil || s["type"] == "object":
		return map[string]any{}
	case s["type"] == "array":
		return []any{sample(s["items"])}
	case s["type"] == "integer":
		return 7
	case s["type"] == "boolean":
		return true
	case s["contentEncoding"] == "base64":
		return "Yg=="
	case s["type"] == "string":
		return "x"
	default:
		return map[string]any{"any": "JSON"}
	}
}
