package openapi

import (
	"path"
	"reflect"

	"github.com/quern-io/quern/internal/kind"
	"github.com/quern-io/quern/internal/values/schema"
	quernv1 "github.com/quern-io/quern/messages/quern/v1"
)

// addQueries describes the queries of KeyService, if any kind has an index or tracks its
// changes. All kinds share these paths, so an extension lists each kind's state and indexes.
func (b *builder) addQueries(apis []kind.API) {
	found, counted, followed := object{}, object{}, object{}
	for _, api := range apis {
		if len(api.Indexes) == 0 {
			continue
		}
		state, indexes := schemaOf(&b.set, api.State, schema.Reply), object{}
		fields := object{}
		found[api.Name] = object{"state": state, "indexes": indexes, "fields": fields}
		for _, index := range api.Indexes {
			if index.Name == kind.Changes {
				followed[api.Name] = object{"state": state}
			} else {
				indexes[index.Name] = index.Type
				counted[api.Name] = object{"indexes": indexes, "fields": fields}
			}
			if index.Fields != "" {
				fields[index.Name] = index.FieldNames()
			}
		}
	}
	const states = " Each state is a string of JSON, whose schema is in x-kinds."
	b.addQuery(quernv1.KeyService_Find_FullMethodName, found, new(quernv1.KeyServiceFindRequest), new(quernv1.KeyServiceFindResponse),
		"Returns a page of the grains whose values in an index are between from and to. To get the next page, pass next as after."+states)
	b.addQuery(quernv1.KeyService_FindWhere_FullMethodName, found, new(quernv1.KeyServiceFindRequest), new(quernv1.KeyServiceFindResponse),
		"Is like Find, and also takes the conditions in where."+states)
	b.addQuery(quernv1.KeyService_Total_FullMethodName, counted, new(quernv1.KeyServiceTotalRequest), new(quernv1.KeyServiceTotalResponse),
		"Counts the entries of an index that meet the conditions in where, and adds up the field sum, for each group of the fields in by.")
	b.addQuery(quernv1.KeyService_Changes_FullMethodName, followed, new(quernv1.KeyServiceChangesRequest), new(quernv1.KeyServiceChangesResponse),
		"Returns a page of the grains that have changed, without waiting. To get the next page, pass cursor as after."+states)
}

func (b *builder) addQuery(procedure string, kinds object, request, reply any, description string) {
	if len(kinds) == 0 {
		return
	}
	answered := object{"description": "The result.", "content": asJSON(object{"schema": schemaOf(&b.set, reflect.TypeOf(reply), schema.Reply)})}
	call := operation("quern", path.Base(procedure), "", description, answered)
	delete(call, "parameters") // a query has no key
	call["requestBody"] = object{"required": true, "content": asJSON(object{"schema": schemaOf(&b.set, reflect.TypeOf(request), schema.Request)})}
	call["x-kinds"] = kinds
	b.paths[procedure] = object{"post": call}
}
