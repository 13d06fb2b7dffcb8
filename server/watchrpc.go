package server

import (
	"bytes"
	"context"
	"strings"

	"google.golang.org/protobuf/reflect/protoreflect"
	"google.golang.org/protobuf/reflect/protoregistry"

	quernv1 "github.com/quern-io/quern/messages/quern/v1"
	"github.com/quern-io/quern/server/internal/admit"
)

// The service of a kind may have a streaming rpc such as WatchGet, with which ordinary stubs watch the read Get. Such
// an rpc is GrainService.Watch without its envelopes, and so has the same rights, rules and limits.

// serviceOf returns the service that describes a kind, or nil if the binary has none.
func serviceOf(kind string) protoreflect.ServiceDescriptor {
	d, _ := protoregistry.GlobalFiles.FindDescriptorByName(protoreflect.FullName(kind)) // nil after an error
	service, _ := d.(protoreflect.ServiceDescriptor)
	return service
}

// findWatchRPCs maps the procedures of the kinds' watches to the names of their reads.
func findWatchRPCs(kinds []string) map[string]string {
	reads := make(map[string]string)
	for _, kind := range kinds {
		service := serviceOf(kind)
		if service == nil {
			continue
		}
		for i := range service.Methods().Len() {
			rpc := service.Methods().Get(i)
			if read, ok := strings.CutPrefix(string(rpc.Name()), "Watch"); ok && rpc.IsStreamingServer() {
				reads["/"+kind+"/"+string(rpc.Name())] = read
			}
		}
	}
	return reads
}

// watchReplies is a web.RepliesFunc.
func (c *core) watchReplies(ctx context.Context, e *admit.Endpoint, conn string, in *quernv1.GrainServiceWatchRequest, send func(reply []byte) error) error {
	return admitWatch(c, watchRead, serveWatchRead)(ctx, e, conn, in, func(m any) error {
		update, _ := m.(*quernv1.GrainServiceWatchResponse)
		if update.GetHeartbeat() { // the client would take it for an empty reply
			return nil
		}
		return send(bytes.Clone(update.GetReply())) // watchers share a reply, and Connect reuses its memory
	})
}
