package openapi

import (
	"path"
	"reflect"

	"github.com/quern-io/quern/internal/kind"
	"github.com/quern-io/quern/internal/schema"
	quernv1 "github.com/quern-io/quern/messages/quern/v1"
)

// addQueries describes KeyService.Find and KeyService.Changes, if any kind has an index or tracks its
// changes. All kinds share these two paths, so an extension lists each kind's state and indexes.
func (b *builder) addQueries(apis []kind.API) {
	found, followed := object{}, object{}
	for _, api := range apis {
		if len(api.Indexes) == 0 {
			continue
		}
		state, indexes := schemaOf(&b.set, api.State, schema.Reply), object{}
		found[api.Name] = object{"state": state, "indexes": indexes}
		for _, index := range api.Indexes {
			if index.Name == kind.Changes {
				followed[api.Name] = object{"state": state}
			} else {
				indexes[index.Name] = index.Type
			}
		}
	}
	b.addQuery(quernv1.KeyService_Find_FullMethodName, found, new(quernv1.KeyServiceFindRequest), new(quernv1.KeyServiceFindResponse),
		"Returns a page of the grains whose values in an index are between from and to. To get the next page, pass next as after.")
	b.addQuery(quernv1.KeyService_Changes_FullMethodName, followed, new(quernv1.KeyServiceChangesRequest), new(quernv1.KeyServiceChangesResponse),
		"Returns a page of the grains that have changed, without waiting. To get the next page, pass cursor as after.")
}

func (b *builder) addQuery(procedure string, kinds object, request, reply any, description string) {
	if len(kinds) == 0 {
		return
	}
	answered := object{"description": "A page.", "content": asJSON(object{"schema": schemaOf(&b.set, reflect.TypeOf(reply), schema.Reply)})}
	call := operation("quern", path.Base(procedure), "", description+" Each state is a string of JSON, whose schema is in x-kinds.", answered)
	delete(call, "parameters") // a query has no key
	call["requestBody"] = object{"required": true, "content": asJSON(object{"schema": schemaOf(&b.set, reflect.TypeOf(request), schema.Request)})}
	call["x-kinds"] = kinds
	b.paths[procedure] = object{"post": call}
}
