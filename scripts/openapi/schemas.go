package main

import (
	"cmp"
	"slices"
	"strings"

	"google.golang.org/protobuf/compiler/protogen"
	"google.golang.org/protobuf/reflect/protoreflect"
)

// schemas are the document's, by name. What HTTP makes of a message differs by its direction:
// transport/internal/apijson reads requests and writes answers.
type schemas struct {
	made  map[string]object
	enums map[protoreflect.Name]*protogen.Enum
}

func (s schemas) sorted() object {
	var all object
	for name, schema := range s.made {
		all = append(all, field{name, schema})
	}
	slices.SortFunc(all, func(a, b field) int { return cmp.Compare(a.name, b.name) })
	return all
}

func ref(schema string) object { return of("$ref", "#/components/schemas/"+schema) }

// add makes a schema where there is none of the name, and refers to it.
func (s schemas) add(name string, make func() object) object {
	if _, ok := s.made[name]; !ok {
		s.made[name] = nil // it may hold itself
		s.made[name] = make()
	}
	return ref(name)
}

// required are the fields that a request cannot do without.
var required = map[protoreflect.Name][]string{
	"SubmitRequest":        {"branches"},
	"ReadRequest":          {"branches"},
	"NewBranch":            {"participant"},
	"EnlistRequest":        {"branch"},
	"BranchVote":           {"branch", "vote"},
	"Participant":          {"driver"},
	"AddNodeRequest":       {"id", "raft_address"},
	"ResolveBranchRequest": {"as", "reason"},
}

// request describes a message as clients write it, without the fields that the path has.
func (s schemas) request(m *protogen.Message, inPath map[string]bool) object {
	name := string(m.Desc.Name())
	if name == "Participant" { // the only one that is in answers, too
		name = "NewParticipant"
	}
	return s.add(name, func() object {
		var fields object
		for _, f := range m.Fields {
			if !inPath[string(f.Desc.Name())] && !strings.Contains(sentences(f.Comments.Leading, f.Comments.Trailing), "output only") {
				fields = append(fields, field{string(f.Desc.Name()), described(f, s.sent(f))})
			}
		}
		schema := objectOf(m, required[m.Desc.Name()], fields).with("additionalProperties", false)
		if name == "SubmitRequest" {
			schema = schema.with("examples", []object{transfer})
		}
		return schema
	})
}

// sent describes a field as clients write it.
func (s schemas) sent(f *protogen.Field) object {
	switch name := f.Desc.FullName(); {
	case name == "decree.v1.BranchVote.result":
		return of("description", "Any JSON value except a string. Other bytes are encoded as a base64 string.")
	case f.Desc.IsMap():
		return labels
	case f.Enum != nil:
		return many(f, wordsOf(f.Enum, f.Enum.Values[1:]))
	case f.Message == nil:
		return many(f, scalar(f.Desc.Kind()))
	case f.Message.Desc.FullName() == "google.protobuf.Duration":
		return of("type", "string", "examples", []string{"5s", "1m30s"})
	case f.Message.Desc.ParentFile().Package() == "google.protobuf":
		return wellKnown(f.Message)
	}
	return many(f, s.request(f.Message, nil))
}

// leftOut are the fields that answers have only where they are not empty, as in transport/internal/apijson.
var leftOut = []protoreflect.FullName{
	"decree.v1.Branch.resendable", "decree.v1.Branch.waits_for_database",
	"decree.v1.AbortReason.retry", "decree.v1.Branch.result", "decree.v1.CheckResponse.warnings",
	"decree.v1.Participant.warnings", "decree.v1.Result.replayed", "decree.v1.Result.results", "decree.v1.Transaction.key",
	"decree.v1.BeginResponse.branches", "decree.v1.BeginResponse.join", "decree.v1.EnlistResponse.result", "decree.v1.Result.value",
	"decree.v1.ReadResponse.damaged", "decree.v1.BranchSQL.discard", "decree.v1.BranchSQL.lock_name",
	"decree.v1.AbortReason.values", "decree.v1.AbortReason.no_rerun", "decree.v1.BranchSQL.xid", "decree.v1.BranchSQL.adopt",
	"decree.v1.BranchSQL.serializable", "decree.v1.Transaction.owner", "decree.v1.StatusResponse.access_file_stale",
	"decree.v1.CommitResponse.hold_messages", "decree.v1.Transaction.batch", "decree.v1.Result.batch",
	"decree.v1.Branch.waits_for", "decree.v1.View.suspended_batches",
	"decree.v1.GetTimelineResponse.members", "decree.v1.GetTimelineResponse.members_partial", "decree.v1.Transaction.labels",
}

var labels = of("type", "object", "additionalProperties", of("type", "string"))

// beginResponse has a summary only when it replays a result, and has its own txid field.
const beginResponse = "BeginResponse"

// answer describes a message as the API answers it.
func (s schemas) answer(m *protogen.Message) object {
	return s.add(string(m.Desc.Name()), func() object {
		for _, f := range m.Fields {
			if f.Message == nil || f.Desc.IsList() {
				continue
			}
			switch f.Message.Desc.Name() {
			case "Result":
				if m.Desc.Name() == beginResponse {
					return s.summarized(m, "outcome", "results", "value", "reason", "damage", "owed", "replayed")
				}
				return s.summarized(m, "outcome", "txid", "results", "value", "reason", "damage", "owed", "replayed")
			case "Transaction":
				return s.summarized(m, "outcome", "txid", "state", "key", "results", "reason", "damage")
			}
		}
		return s.summarized(m)
	})
}

// summarized describes an answer that begins with the summary's fields of these names.
func (s schemas) summarized(m *protogen.Message, names ...string) object {
	var always []string
	var fields object
	for _, f := range s.summary() {
		if slices.Contains(names, f.name) {
			fields = append(fields, f)
		}
	}
	if len(names) > 0 && m.Desc.Name() != beginResponse {
		always = append(always, "outcome")
	}
	for _, f := range m.Fields {
		name := string(f.Desc.Name())
		fields = append(fields, field{name, described(f, s.answered(f))})
		if !f.Desc.HasPresence() && !slices.Contains(leftOut, f.Desc.FullName()) {
			always = append(always, name)
		}
	}
	return objectOf(m, always, fields)
}

// answered describes a field as the API answers it.
func (s schemas) answered(f *protogen.Field) object {
	switch name := f.Desc.FullName(); {
	case name == "decree.v1.Branch.result" || name == "decree.v1.EnlistResponse.result" || name == "decree.v1.Result.value":
		return result
	case name == "decree.v1.AbortReason.values":
		return of("type", "object")
	case name == "decree.v1.Result.results" || name == "decree.v1.ReadResponse.results":
		return results
	case name == "decree.v1.Transaction.labels":
		return labels
	case name == "decree.v1.ReadResponse.position":
		return of("type", "integer", "format", "int64")
	case f.Enum != nil:
		return many(f, s.add(string(f.Enum.Desc.Name()), func() object {
			return enumOf(f.Enum, f.Enum.Values, func(name string) string { return name })
		}))
	case f.Message == nil:
		return many(f, scalar(f.Desc.Kind()))
	case f.Message.Desc.ParentFile().Package() == "google.protobuf":
		return wellKnown(f.Message)
	case f.Message.Desc.Name() == "Transaction" && f.Desc.IsList():
		return many(f, s.add("ListedTransaction", func() object { return s.summarized(f.Message, "outcome", "results") }))
	}
	return many(f, s.answer(f.Message))
}

func objectOf(m *protogen.Message, required []string, fields object) object {
	return of("type", "object").with("description", sentences(m.Comments.Leading)).with("required", required).with("properties", fields)
}

// described puts what the .proto file says of a field, or of the choice that it belongs to, before
// what its schema says.
func described(f *protogen.Field, schema object) object {
	about := sentences(f.Comments.Leading, f.Comments.Trailing)
	if about == "" && f.Oneof != nil {
		about = sentences(f.Oneof.Comments.Leading)
	}
	return describe(about, schema)
}

// describe puts a text before the description that a schema already has.
func describe(about string, schema object) object {
	if len(schema) > 0 && schema[0].name == "description" {
		about = strings.TrimSpace(about + "\n" + schema[0].value.(string))
		schema = schema[1:]
	}
	return append(object{}.with("description", about), schema...)
}

func many(f *protogen.Field, one object) object {
	if f.Desc.IsList() {
		return of("type", "array", "items", one)
	}
	return one
}

// wordsOf describes an enum in the words of requests and summaries.
func wordsOf(e *protogen.Enum, values []*protogen.EnumValue) object {
	prefix := strings.TrimSuffix(string(e.Values[0].Desc.Name()), "UNSPECIFIED")
	return enumOf(e, values, func(name string) string {
		return strings.ReplaceAll(strings.ToLower(strings.TrimPrefix(name, prefix)), "_", "-")
	})
}

// enumOf describes some of an enum's values, as they are written.
func enumOf(e *protogen.Enum, values []*protogen.EnumValue, written func(name string) string) object {
	about, all := []string{sentences(e.Comments.Leading)}, []string{}
	for _, v := range values {
		value := written(string(v.Desc.Name()))
		all = append(all, value)
		if text := sentences(v.Comments.Leading, v.Comments.Trailing); text != "" {
			about = append(about, "- `"+value+"`: "+text)
		}
	}
	return object{}.with("description", strings.TrimSpace(strings.Join(about, "\n"))).with("type", "string").with("enum", all)
}

func scalar(kind protoreflect.Kind) object {
	switch kind {
	case protoreflect.BoolKind:
		return of("type", "boolean")
	case protoreflect.Int32Kind, protoreflect.Uint32Kind:
		return of("type", "integer")
	case protoreflect.DoubleKind:
		return of("type", "number")
	case protoreflect.Uint64Kind, protoreflect.Int64Kind:
		return of("type", "string", "pattern", "^-?[0-9]+$") // JavaScript would round a number
	case protoreflect.BytesKind:
		return of("type", "string", "contentEncoding", "base64")
	default:
		return of("type", "string")
	}
}

func wellKnown(m *protogen.Message) object {
	switch m.Desc.Name() {
	case "Timestamp":
		return of("type", "string", "format", "date-time")
	case "Duration":
		return of("type", "string", "pattern", `^-?[0-9]+(\.[0-9]+)?s$`)
	case "Struct":
		return of("type", "object")
	default:
		return object{}
	}
}
