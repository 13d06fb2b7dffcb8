//go:build goexperiment.jsonv2

package plan_test

import (
	"encoding/json"
	"encoding/json/jsontext"
	"math"
	"reflect"
	"strconv"
	"strings"
	"testing"

	"github.com/quern-io/quern/internal/values/plan"
	"github.com/quern-io/quern/internal/values/shape"
)

// cents is written as euros by encoding/json.
type cents int64

func (c cents) MarshalJSONTo(e *jsontext.Encoder) error {
	return e.WriteToken(jsontext.Float(float64(c) / 100))
}

func (c *cents) UnmarshalJSONFrom(d *jsontext.Decoder) error {
	token, err := d.ReadToken()
	if err != nil {
		return err
	}
	euros, err := strconv.ParseFloat(token.String(), 64)
	*c = cents(math.Round(100 * euros))
	return err
}

// quotedCents has both generations of methods, which disagree.
type quotedCents int64

func (c quotedCents) MarshalText() ([]byte, error) { return strconv.AppendInt(nil, int64(c), 10), nil }

func (c *quotedCents) UnmarshalText(b []byte) error {
	n, err := strconv.ParseInt(string(b), 10, 64)
	*c = quotedCents(n)
	return err
}

func (c *quotedCents) UnmarshalJSONFrom(d *jsontext.Decoder) error {
	return (*cents)(c).UnmarshalJSONFrom(d)
}

func TestMethodsMeanTheSameInEveryGoRelease(t *testing.T) {
	t.Parallel()
	type state struct {
		ID      int64 `json:",string"`
		Balance cents
		History map[string][]*cents
		Limit   quotedCents
	}
	readBack(t, state{7, 1234, map[string][]*cents{"a": {new(cents(5))}}, 99}, `{"ID":"7","Balance":1234,"History":{"a":[5]},"Limit":"99"}`)
	wantWarnings[state](t, "cents.MarshalJSONTo")
}

// wrapper passes its value to encoding/json.
type wrapper[T any] struct{ Value T }

func (w wrapper[T]) MarshalJSON() ([]byte, error) { return json.Marshal(w.Value) }

func (w *wrapper[T]) UnmarshalJSON(b []byte) error { return json.Unmarshal(b, &w.Value) }

func TestAShapeShowsTheRulesInsideAMarshaler(t *testing.T) {
	t.Parallel()
	type state struct {
		Own     cents
		Wrapped wrapper[cents]
		Plain   wrapper[int64]
	}
	got := plan.Of(reflect.TypeFor[state]()).Shape(true)
	for field, want := range map[string]bool{"Own": false, "Wrapped": true, "Plain": false} {
		if form := got[shape.Field(shape.Root, field)]; strings.HasPrefix(form, shape.LaterRules) != want {
			t.Errorf("%s has the form %q", field, form)
		}
	}
}
