package web

import (
	"bytes"
	"crypto/sha256"
	_ "embed"
	"net/http"
	"time"
)

// The JavaScript module with which pages and Node.js programs call grains, and its type declarations.
// "quern generate" of any release looks for both files in this directory.
var (
	//go:embed module/quern.js
	moduleCode []byte
	//go:embed module/quern.d.ts
	moduleTypes []byte
)

const modulePath = "/quern.js"

func (rt *Routes) addModule() {
	rt.mux.Handle("GET "+modulePath, staticFile(moduleCode, "text/javascript; charset=utf-8"))
	rt.mux.Handle("GET /quern.d.ts", staticFile(moduleTypes, "text/plain; charset=utf-8"))
}

func staticFile(content []byte, mediaType string) http.HandlerFunc {
	sum := sha256.Sum256(content)
	return func(w http.ResponseWriter, r *http.Request) {
		h := w.Header()
		h.Set("Content-Type", mediaType)
		h.Set("X-Content-Type-Options", "nosniff")
		h.Set("Cache-Control", "no-cache")
		h.Set("ETag", tagOf(sum[:]))
		http.ServeContent(w, r, "", time.Time{}, bytes.NewReader(content))
	}
}
