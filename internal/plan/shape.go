package plan

import (
	"reflect"
	"strconv"

	"github.com/quern-io/quern/internal/shape"
)

// Shape returns the shape of a Go type. The plan must not describe a protobuf message.
func (p *Plan) Shape() shape.Type {
	t := make(shape.Type)
	addShape(t, shape.Root, p.root, make(map[reflect.Type]string))
	return t
}

func addShape(t shape.Type, path string, n *node, seen map[reflect.Type]string) {
	for n.kind == kindPointer && !pointsToItself(n) {
		n = n.elem
	}
	if first, ok := seen[n.typ]; ok {
		t[path] = first
		return
	}
	t[path] = n.form()
	hasElements := n.kind == kindArray || n.kind == kindMap || (n.kind == kindSlice && !n.base64)
	if n.typ.Name() != "" && (hasElements || n.kind == kindStruct) {
		seen[n.typ] = path
	}
	for _, m := range n.members {
		addShape(t, shape.Field(path, m.name), m.node, seen)
	}
	if hasElements {
		addShape(t, path+shape.Elements, n.elem, seen)
	}
	if n.textKeys {
		t[path+shape.Keys] = shape.Custom
	} else if n.kind == kindMap {
		t[path+shape.Keys] = n.key.form()
	}
}

// form returns the form of n in a shape.
func (n *node) form() string {
	switch n.kind {
	case kindBool, kindInt, kindUint, kindFloat, kindString:
		name := n.typ.Kind().String()
		if name == "int" || name == "uint" { // a shape must not depend on the platform
			name += "64"
		}
		if n.mode&quoted != 0 {
			return shape.Quoted + name
		}
		return name
	case kindTime:
		return "time"
	case kindStruct:
		return shape.Struct
	case kindMap:
		return shape.Map
	case kindArray:
		return shape.Array + strconv.Itoa(n.length)
	case kindSlice:
		if n.base64 {
			return "base64"
		}
		return shape.List
	default:
		return shape.Custom
	}
}
