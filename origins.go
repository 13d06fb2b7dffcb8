package quern

import (
	"fmt"
	"net/http"

	"github.com/quern-io/quern/server"
)

// TrustOrigins lets the pages of other origins, such as https://app.example.com, use a site with its
// visitors' cookies. It approves their requests with CORS, and [Node.Web] and [JSON] then accept them. Wrap
// the whole site, including the login, because a browser asks for approval without cookies.
//
// TrustOrigins fails if an origin is invalid, for example because it has a wildcard or a path.
func TrustOrigins(site http.Handler, origins ...string) (http.Handler, error) {
	parsed, err := server.ParseOrigins(origins)
	if err != nil {
		return nil, fmt.Errorf("quern: %w", err)
	}
	return server.TrustOrigins(site, parsed), nil
}
