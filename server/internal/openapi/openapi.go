// Package openapi describes the HTTP routes of user-defined kinds as an OpenAPI 3.1 document.
package openapi

import (
	"cmp"
	"encoding/json"
	"fmt"
	"reflect"
	"strconv"
	"strings"

	"google.golang.org/protobuf/proto"

	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/internal/kind"
	"github.com/quern-io/quern/internal/values/plan"
	"github.com/quern-io/quern/internal/values/schema"
)

// object is a JSON object of the document. Its members are encoded in sorted order.
type object = map[string]any

// Site describes how the routes are served.
type Site struct {
	Prefix  string // the path under which the routes are served, such as "/api", or "" for the root
	Bearer  bool   // callers send a token
	Batches bool   // the methods take batches
}

// Document returns the document for the methods and public feeds of the given kinds, without their
// internal methods.
func Document(apis []kind.API, site Site) ([]byte, error) {
	b := builder{paths: object{}, set: schema.Set{Descriptions: descriptions(apis)}}
	anyError := b.set.Define("quern.Error", "quern.Error", schema.Reply, func() *schema.Schema { return errorBody(nil) })
	components := object{"responses": object{"Error": errorResponse("The call was refused or has failed.", anyError)}}
	var tags []object
	for _, api := range apis {
		before := len(b.paths)
		for _, m := range api.Methods {
			if !m.Internal {
				b.addMethod(api.Name, m)
			}
		}
		for _, f := range api.Feeds {
			b.addFeed(api.Name, f)
		}
		if api.Description != "" && len(b.paths) > before {
			tags = append(tags, object{"name": api.Name, "description": api.Description})
		}
	}
	if site.Batches && len(b.paths) > 0 {
		b.addBatch()
	}
	b.addQueries(apis)
	components["schemas"] = b.set.Named
	document := object{
		"openapi":    "3.1.0",
		"info":       object{"title": "Quern grains", "version": "1"},
		"paths":      b.paths,
		"components": components,
	}
	if len(tags) > 0 {
		document["tags"] = tags
	}
	if site.Prefix != "" { // clients append each path to the URL, so "/" or "." would give them two slashes
		document["servers"] = []object{{"url": site.Prefix}}
	}
	if site.Bearer {
		components["securitySchemes"] = object{"token": object{"type": "http", "scheme": "bearer"}}
		// The empty requirement stands for anonymous callers and for client certificates.
		document["security"] = []object{{"token": []string{}}, {}}
	}
	text, err := json.MarshalIndent(document, "", "  ")
	if err != nil {
		return nil, fmt.Errorf("openapi: encode the document: %w", err)
	}
	return append(text, '\n'), nil
}

// Sample returns a request of the given type as JSON, with placeholder values.
func Sample(request reflect.Type) string {
	return schemaOf(new(schema.Set), request, schema.Request).Sample()
}

// TypeName returns the full name of a protobuf message, or a Go type as a program would write it.
func TypeName(t reflect.Type) string {
	if m, ok := messageOf(t); ok {
		return string(proto.MessageName(m))
	}
	return t.String()
}

// messageOf returns an empty message of type t, if t is the type of a protobuf message.
func messageOf(t reflect.Type) (proto.Message, bool) {
	if t.Kind() != reflect.Pointer {
		return nil, false
	}
	return reflect.TypeAssert[proto.Message](reflect.New(t.Elem())) // a struct that embeds a message must not be nil
}

func schemaOf(set *schema.Set, t reflect.Type, d schema.Direction) *schema.Schema {
	if m, ok := messageOf(t); ok {
		return set.Message(m.ProtoReflect().Descriptor(), d)
	}
	return plan.Of(t).Schema(set, d)
}

// descriptions returns the kinds' descriptions of types, as schema.Set holds them.
func descriptions(apis []kind.API) map[any]schema.Description {
	all := make(map[any]schema.Description)
	for _, api := range apis {
		for _, d := range api.Types {
			if m, ok := messageOf(reflect.PointerTo(d.Type)); ok && len(plan.EmbeddedMessage(d.Type)) == 0 {
				all[proto.MessageName(m)] = schema.Description{Text: d.Text, Fields: byProtobufName(d)}
			} else {
				all[d.Type] = schema.Description{Text: d.Text, Fields: d.Fields}
			}
		}
	}
	return all
}

// byProtobufName returns the descriptions of a message's fields under the names in their struct tags.
func byProtobufName(d kind.TypeDescription) map[string]string {
	fields := make(map[string]string)
	for f := range d.Type.Fields() {
		for option := range strings.SplitSeq(f.Tag.Get("protobuf"), ",") {
			if name, ok := strings.CutPrefix(option, "name="); ok {
				fields[name] = d.Fields[f.Name]
			}
		}
	}
	return fields
}

// builder collects the paths and the schemas of one document.
type builder struct {
	paths object
	set   schema.Set
}

func (b *builder) addMethod(kindName string, m kind.Signature) {
	request, reply := schemaOf(&b.set, m.Request, schema.Request), schemaOf(&b.set, m.Reply, schema.Reply)
	answered := object{"description": "The method's reply.", "content": asJSON(object{"schema": reply})}
	body := object{"required": true, "content": asJSON(object{"schema": request, "example": json.RawMessage(request.Sample())})}
	var call object
	item := object{}
	if m.Write {
		description := cmp.Or(m.Description, "Calls a method that may change the grain, and replies once the change is durable.")
		call = operation(kindName, m.Name, "", description, answered,
			parameter("Idempotency-Key", "header", "A call that is repeated with the same value, of 1 to 128 bytes, is applied only once."))
	} else {
		call = operation(kindName, m.Name, "", cmp.Or(m.Description, "Calls a method that only reads the grain."), answered)
		watching := "Sends the method's reply, and then each new reply."
		if m.Description != "" {
			watching += "\n\n" + m.Description
		}
		item["get"] = operation(kindName, m.Name, ".watch", watching, events(reply),
			parameter("request", "query", "The method's request as JSON."))
	}
	responses, _ := call["responses"].(object)
	for status, refusals := range byStatus(m.Refusals) {
		responses[strconv.Itoa(status)] = errorResponse("The call was refused, or has failed for the given reason.", errorBody(refusals))
	}
	call["requestBody"], item["post"] = body, call
	b.paths["/"+kindName+"/"+m.Name] = item
}

// byStatus groups the names of refusals by their HTTP status.
func byStatus(refusals []string) map[int][]string {
	groups := make(map[int][]string)
	for _, name := range refusals {
		status := failure.Refusal(name).HTTP()
		groups[status] = append(groups[status], name)
	}
	return groups
}

func (b *builder) addFeed(kindName string, f kind.PublicFeed) {
	name := kindName + "." + f.Name + ".Entry"
	entry := b.set.Define(name, name, schema.Reply, func() *schema.Schema {
		return record(
			schema.Property{Name: "Seq", Schema: schema.Integer(64, false)},
			schema.Property{Name: "Time", Schema: schema.Time()},
			schema.Property{Name: "Value", Schema: schemaOf(&b.set, f.Value, schema.Reply)})
	})
	b.paths["/"+kindName+"/"+f.Name] = object{
		"get": operation(kindName, f.Name, ".follow", "Sends the entries of a feed, each once and in order.", events(entry),
			parameter("after", "query", `The cursor after which to start, as SEQ or SEQ@TIME, or "now". By default, the stream starts at the oldest entry.`),
			parameter("ids", "query", `If it is "timed", each event has the ID SEQ@TIME, with which a client that resumes notices a restore.`)),
	}
}

// operation describes one way to use a method or a feed. The suffix makes the operation's ID unique.
func operation(kindName, name, suffix, description string, success object, parameters ...object) object {
	key := parameter("key", "query", "The grain's key.")
	key["required"] = true
	return object{
		"operationId": kindName + "." + name + suffix,
		"tags":        []string{kindName},
		"description": description,
		"parameters":  append([]object{key}, parameters...),
		"responses":   object{"200": success, "default": object{"$ref": "#/components/responses/Error"}},
	}
}

func parameter(name, in, description string) object {
	return object{"name": name, "in": in, "description": description, "schema": schema.String()}
}

func asJSON(media object) object { return object{"application/json": media} }

// events describes a response of server-sent events. OpenAPI 3.1 has no field for the schema of an
// event's data, so an extension holds that schema.
func events(data *schema.Schema) object {
	return object{
		"description": "Server-sent events, whose data is JSON. Only the events without a name hold entries or replies.",
		"content":     object{"text/event-stream": object{"schema": schema.String(), "x-data-schema": data}},
	}
}

// errorBody returns the schema of an error. If no refusals are given, it allows any.
func errorBody(refusals []string) *schema.Schema {
	refusal := schema.String().With("The name of the refusal, if the reason is REFUSED.")
	refusal.Enum = refusals
	s := record(schema.Property{Name: "code", Schema: schema.String().With("The gRPC status code, such as failed_precondition.")})
	s.Properties = append(s.Properties,
		schema.Property{Name: "reason", Schema: schema.String().With("Why the call failed, such as REFUSED or OUTCOME_UNKNOWN.")},
		schema.Property{Name: "refusal", Schema: refusal},
		schema.Property{Name: "outcome", Schema: schema.String().With("Either not_done, or unknown if the call may have been applied.")},
		schema.Property{Name: "retry", Schema: &schema.Schema{Type: schema.Types{"boolean"}}},
		schema.Property{Name: "message", Schema: schema.String().With("An explanation for people, which can change between releases.")},
		schema.Property{Name: "details", Schema: schema.Array(&schema.Schema{Type: schema.Types{"object"}, Values: true})})
	return s
}

func errorResponse(description string, body *schema.Schema) object {
	header := func(description string) object { return object{"description": description, "schema": schema.String()} }
	return object{
		"description": description,
		"headers": object{
			"Quern-Reason": header("Why the call failed, such as REFUSED or OUTCOME_UNKNOWN."),
			"Quern-Code":   header("The name of the refusal, if the grain refused the call."),
		},
		"content": asJSON(object{"schema": body}),
	}
}

// record returns the schema of an object that always has the given members.
func record(members ...schema.Property) *schema.Schema {
	s := schema.Object(schema.Reply)
	for _, m := range members {
		s.Properties, s.Required = append(s.Properties, m), append(s.Required, m.Name)
	}
	return s
}
