package server

import (
	"cmp"
	"context"
	"net/http"
	"net/url"
	"path"
	"slices"
	"strings"

	"github.com/quern-io/quern/internal/access"
	"github.com/quern-io/quern/internal/kind"
	"github.com/quern-io/quern/internal/openapi"
	quernv1 "github.com/quern-io/quern/messages/quern/v1"
)

// This file describes the user-defined kinds to callers, as KindService and as an OpenAPI document.
// Both are built for each request, because their contents depend on the caller's rights.

// openAPIPath is the URL path of the OpenAPI document.
const openAPIPath = "/openapi.json"

// visibleAPIs returns the parts of the kinds that the caller may see, sorted by the kinds' names.
func (c *core) visibleAPIs(ctx context.Context) []kind.API {
	var who access.Caller
	if c.access != nil {
		who.Show(credentialOf(ctx))
	}
	visible := c.access.Visible(&who, c.apis)
	slices.SortFunc(visible, func(a, b kind.API) int { return cmp.Compare(a.Name, b.Name) })
	return visible
}

func listKinds(ctx context.Context, c *caller, _ *quernv1.KindServiceListRequest) (*quernv1.KindServiceListResponse, error) {
	out := new(quernv1.KindServiceListResponse)
	for _, api := range c.visibleAPIs(ctx) {
		listed := &quernv1.ListedKind{Name: api.Name}
		for _, m := range api.Methods {
			listed.Methods = append(listed.Methods, &quernv1.ListedMethod{
				Name: m.Name, Write: m.Write, Slow: m.Slow, Internal: m.Internal,
				RequestType: openapi.TypeName(m.Request), ReplyType: openapi.TypeName(m.Reply), SampleRequest: openapi.Sample(m.Request),
			})
		}
		out.Kinds = append(out.Kinds, listed)
	}
	return out, nil
}

// serveOpenAPI serves the document of the methods and feeds that the caller may use.
func (c *core) serveOpenAPI(w http.ResponseWriter, r *http.Request) {
	if refused := c.check(r.Context(), access.Known); refused != nil {
		setChallenge(w.Header(), refused)
		writeText(w, refused.Reason.HTTP(), refused.Error())
		return
	}
	document, err := openapi.Document(c.visibleAPIs(r.Context()), c.access != nil, pathPrefix(r))
	if err != nil {
		writeText(w, http.StatusInternalServerError, err.Error())
		return
	}
	h := w.Header()
	h.Set("Content-Type", jsonType)
	h.Set("X-Content-Type-Options", "nosniff")
	h.Set("Cache-Control", "no-cache, private")
	_, _ = w.Write(document)
}

// pathPrefix returns the prefix that a proxy and the program's router have removed from the path of a
// request for the OpenAPI document. The result does not end with a slash.
func pathPrefix(r *http.Request) string {
	mount := ""
	if sent, err := url.ParseRequestURI(r.RequestURI); err == nil {
		mount = path.Dir(sent.Path)
	}
	parts := []string{"/"} // each proxy appends its prefix to the header's list
	for part := range strings.SplitSeq(strings.Join(r.Header.Values("X-Forwarded-Prefix"), ","), ",") {
		part = strings.TrimSpace(part)
		if decoded, err := url.PathUnescape(part); err == nil {
			part = decoded
		}
		parts = append(parts, part)
	}
	prefix := url.URL{Path: path.Join(append(parts, mount)...)}
	return strings.TrimSuffix(prefix.EscapedPath(), "/")
}
