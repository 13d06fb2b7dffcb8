package node

import (
	"fmt"
	"reflect"
	"regexp"
	"strings"

	"github.com/quern-io/quern/internal/text/secret"
)

// wordBoundary matches the letters on both sides of a boundary between the words of a Go name.
var wordBoundary = regexp.MustCompile(`([a-z])([A-Z])`)

// settings lists the configuration for "quern debug", without secrets. Each line has a field's name, spelled like a flag,
// and its value. A new field is listed without further code, unless it holds the program's own objects.
func (c Config) settings() string {
	var b strings.Builder
	for field, value := range reflect.ValueOf(c).Fields() {
		if !isSetting(field.Type) {
			continue
		}
		name := strings.ToLower(wordBoundary.ReplaceAllString(field.Name, "$1-$2"))
		shown := value.Interface()
		switch field.Name {
		case "DataDir":
			name = "data"
		case "AllowOrigins":
			name = "allow-origin"
		case "Credentials", "Access": // the paths of credentials stay private
			shown = !value.IsZero()
		case "TLSCert":
			name, shown = "tls", !value.IsZero()
		case "TLSKey", "TLSCA":
			continue
		}
		fmt.Fprintln(&b, name, shown)
	}
	return secret.Hide(b.String())
}

// isSetting reports whether a field of the given type holds plain values, unlike a logger or the list of kinds.
func isSetting(t reflect.Type) bool {
	switch t.Kind() {
	case reflect.Slice:
		return isSetting(t.Elem())
	case reflect.Pointer, reflect.Interface, reflect.Func:
		return false
	default:
		return true
	}
}
