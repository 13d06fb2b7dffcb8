package plan

// MayRetain reports whether a value of p's type could hold a pointer to a value of the argument's
// type, or to a field of such a value. The argument's type must be flat; see [Flat]. MayRetain
// returns false in only two cases: p is flat, or p is a protobuf message whose field types rule
// out such a pointer.
func (p *Plan) MayRetain(message *Plan) bool {
	if p.flat != nil {
		return false
	}
	return p.root.mode != inMessage || p.root.mayRetain(message.root, make(map[*node]bool))
}

func (n *node) mayRetain(message *node, seen map[*node]bool) bool {
	if seen[n] {
		return false
	}
	seen[n] = true
	switch n.kind {
	case kindStruct:
		for i := range n.fields {
			if n.fields[i].node.mayRetain(message, seen) {
				return true
			}
		}
		return false
	case kindPointer: // an optional scalar can point to a field of the message
		return n.elem.typ == message.typ || n.elem.kind != kindStruct || n.elem.mayRetain(message, seen)
	case kindSlice, kindMap:
		return n.elem.mayRetain(message, seen)
	default:
		return n.kind == kindOneof || n.kind == kindMarshaler
	}
}
