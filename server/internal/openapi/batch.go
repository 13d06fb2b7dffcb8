package openapi

import (
	"github.com/quern-io/quern/internal/values/schema"
	"github.com/quern-io/quern/internal/wire"
)

// addBatch describes the batches of all methods with one template. A path can have only one POST, and a
// second content type in each method's own operation would change the clients that are generated for it.
func (b *builder) addBatch() {
	call := schema.Object(schema.Request)
	call.Required = []string{"key"}
	call.Properties = schema.Properties{
		{Name: "key", Schema: schema.String().With("The grain's key.")},
		{Name: "idempotencyKey", Schema: schema.String().With("Takes the place of the header Idempotency-Key. It must be printable ASCII.")},
		{Name: "request", Schema: new(schema.Schema).With("The method's request.")},
	}
	calls := schema.Array(call)
	calls.MinItems, calls.MaxItems = new(1), new(wire.MaxHTTPCalls)

	result := record(
		schema.Property{Name: "call", Schema: schema.Integer(32, true).With("The position of the call in the batch, from 0.")},
		schema.Property{Name: "status", Schema: schema.Integer(32, true).With("The HTTP status that the call would have had alone.")})
	result.Properties = append(result.Properties,
		schema.Property{Name: "headers", Schema: &schema.Schema{Type: schema.Types{"object"}, Values: schema.String()}},
		schema.Property{Name: "body", Schema: new(schema.Schema).With("The method's reply, or the error.")},
		schema.Property{Name: "text", Schema: schema.String().With("The response of a middleware, if it is not JSON.")})

	kind := parameter("kind", "path", "The name of the kind.")
	method := parameter("method", "path", "The name of the method.")
	kind["required"], method["required"] = true, true
	answered := object{
		"description": "One line of JSON for each call, in the order in which the calls finish. The outcome of a call without a line is unknown.",
		"content":     object{wire.ResultsType: object{"schema": schema.String(), "x-data-schema": result}},
	}
	b.paths["/{kind}/{method}"] = object{"post": object{
		"operationId": "quern.batch",
		"description": "Makes many independent calls of one method.",
		"parameters":  []object{kind, method},
		"requestBody": object{"required": true, "content": object{wire.BatchType: object{"schema": calls}}},
		"responses":   object{"200": answered, "default": object{"$ref": "#/components/responses/Error"}},
	}}
}
