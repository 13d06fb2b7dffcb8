package grains

import "google.golang.org/protobuf/proto"

// RefuseJSON implements kind.Restricter.
func (m *machine) RefuseJSON(request proto.Message) error {
	q := encodedCommand(request)
	h := m.find(q.GetMethod())
	if h == nil {
		return nil // the turn reports it
	}
	_, _, err := h.decode(&command{Request: q.GetRequest(), Encoding: asJSON, Strict: true}, nil)
	return err
}
