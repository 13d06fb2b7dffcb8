package schema

import "google.golang.org/protobuf/reflect/protoreflect"

// Message returns the schema of a protobuf message in ProtoJSON. Replies include the fields that
// have their default value, unless the field tracks its presence.
func (set *Set) Message(m protoreflect.MessageDescriptor, d Direction) *Schema {
	if s := set.wellKnown(m, d); s != nil {
		return s
	}
	return set.Define(m.FullName(), string(m.FullName()), d, func() *Schema {
		described := set.Descriptions[m.FullName()]
		s := Object(d).Prepend(described.Text)
		for i := range m.Fields().Len() {
			f := m.Fields().Get(i)
			p := Property{Name: f.JSONName(), Schema: set.field(f, d)}
			if oneof := f.ContainingOneof(); oneof != nil && !oneof.IsSynthetic() {
				p.Oneof = string(oneof.Name())
				p.Schema.With("This field belongs to the oneof %s, of which at most one field is set.", p.Oneof)
			}
			p.Schema.Prepend(described.Fields[string(f.Name())])
			if f.Cardinality() == protoreflect.Required || (d == Reply && !f.HasPresence()) {
				s.Required = append(s.Required, p.Name)
			}
			s.Properties = append(s.Properties, p)
		}
		return s
	})
}

// wellKnown returns the schema of a message that has a special form in JSON, or nil for any other
// message.
func (set *Set) wellKnown(m protoreflect.MessageDescriptor, d Direction) *Schema {
	if m.FullName().Parent() != "google.protobuf" {
		return nil
	}
	switch m.Name() {
	case "Timestamp":
		return Time()
	case "Duration":
		return Matching(`^-?[0-9]+(\.[0-9]{1,9})?s$`, "0s")
	case "FieldMask":
		return String().With("Field paths, separated by commas.")
	case "Value":
		return &Schema{Placeholder: "null"}
	case "Struct":
		return &Schema{Type: Types{"object"}, Values: true}
	case "ListValue":
		return Array(new(Schema))
	case "Any":
		return &Schema{Type: Types{"object"}, Properties: Properties{{Name: "@type", Schema: String()}}, Values: true, Placeholder: "{}"}
	case "BoolValue", "StringValue", "BytesValue", "Int32Value", "Int64Value", "UInt32Value", "UInt64Value", "FloatValue", "DoubleValue":
		return set.value(m.Fields().ByName("value"), d)
	default:
		return nil
	}
}

func (set *Set) field(f protoreflect.FieldDescriptor, d Direction) *Schema {
	switch {
	case f.IsMap():
		return Map(mapKey(f.MapKey().Kind()), set.value(f.MapValue(), d))
	case f.IsList():
		return Array(set.value(f, d))
	default:
		return set.value(f, d)
	}
}

// value returns the schema of a singular field, or of one element of a repeated field.
func (set *Set) value(f protoreflect.FieldDescriptor, d Direction) *Schema {
	switch k := f.Kind(); k {
	case protoreflect.MessageKind, protoreflect.GroupKind:
		return set.Message(f.Message(), d)
	case protoreflect.EnumKind:
		return set.enum(f.Enum())
	case protoreflect.BoolKind:
		return Boolean()
	case protoreflect.StringKind:
		return String()
	case protoreflect.BytesKind:
		return Bytes()
	case protoreflect.FloatKind:
		return Either(Float(32), Choice("NaN", "Infinity", "-Infinity"))
	case protoreflect.DoubleKind:
		return Either(Float(64), Choice("NaN", "Infinity", "-Infinity"))
	case protoreflect.Int32Kind, protoreflect.Sint32Kind, protoreflect.Sfixed32Kind, protoreflect.Uint32Kind, protoreflect.Fixed32Kind:
		return Integer(32, signed(k))
	default:
		number, text := Integer(64, signed(k)), Digits(signed(k))
		text.Format = number.Format
		if d == Request {
			return Either(text, number)
		}
		return text
	}
}

// enum returns the schema of an enumeration, which is the same in both directions.
func (set *Set) enum(e protoreflect.EnumDescriptor) *Schema {
	if e.FullName() == "google.protobuf.NullValue" {
		return Null()
	}
	return set.Define(e.FullName(), string(e.FullName()), Reply, func() *Schema {
		names := make([]string, e.Values().Len())
		for i := range names {
			names[i] = string(e.Values().Get(i).Name())
		}
		return Either(Choice(names...), Integer(32, true).With("A value that has no name."))
	})
}

func mapKey(k protoreflect.Kind) *Schema {
	switch k {
	case protoreflect.StringKind:
		return String()
	case protoreflect.BoolKind:
		return Choice("false", "true")
	default:
		return Digits(signed(k))
	}
}

// signed reports whether an integer kind has negative values.
func signed(k protoreflect.Kind) bool {
	return k != protoreflect.Uint32Kind && k != protoreflect.Fixed32Kind && k != protoreflect.Uint64Kind && k != protoreflect.Fixed64Kind
}
