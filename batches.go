package quern

import (
	"net/http"

	"github.com/quern-io/quern/internal/node"
	"github.com/quern-io/quern/server"
)

// Batches lets clients send many calls of one method in one request to the handlers of [Node.Web] and
// [Node.Handler], as the JavaScript module does by itself. Without Batches, those handlers refuse a batch,
// and the module sends each call alone.
//
// Wrap the whole site, including all middleware. Batches passes each call to the site as a request of its own,
// so logins, rate limits and logs see the same requests as without batches. Anything outside Batches, such as
// a proxy, sees only one request to the method's path, which has no key and may hold 256 calls.
//
// The response gets the cookies of only the calls that finish first, and a call cannot flush its response.
func Batches(site http.Handler) http.Handler {
	return server.Batches(site, node.ClientMemory())
}
