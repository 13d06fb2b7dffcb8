//go:build system

package e2e

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"github.com/quern-io/quern"
	"github.com/quern-io/quern/client"
	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/grains"
)

const (
	findPath    = "/quern.v1.KeyService/Find"
	wherePath   = "/quern.v1.KeyService/FindWhere"
	totalPath   = "/quern.v1.KeyService/Total"
	changesPath = "/quern.v1.KeyService/Changes"
)

// wantResponse posts a body, or gets the URL if the body is empty. It matches the status and the response's
// body, without white space, against a pattern.
func wantResponse(t *testing.T, url, body, pattern string) (got string) {
	t.Helper()
	method := http.MethodPost
	if body == "" {
		method = http.MethodGet
	}
	r := succeeded(http.NewRequestWithContext(t.Context(), method, url, strings.NewReader(body)))(t)
	r.Header.Set("Content-Type", "application/json")
	r.Header.Set("Authorization", "Bearer one")
	r.Close = true
	response, err := http.DefaultClient.Do(r)
	if err != nil {
		t.Fatal(err)
	}
	defer response.Body.Close()
	got = fmt.Sprint(response.StatusCode, strings.Join(strings.Fields(string(succeeded(io.ReadAll(response.Body))(t))), ""))
	if !regexp.MustCompile(pattern).MatchString(got) {
		t.Errorf("%s %s: got %.3000s, want %s", url, body, got, pattern)
	}
	return got
}

// openResidents opens a node on which ann lives in Oslo.
func openResidents(t *testing.T, cfg quern.Config) *quern.Node {
	t.Helper()
	cfg.Store = quern.StoreMemory
	cfg.Shards = 4
	cfg.HTTP = "127.0.0.1:0"
	n := openStore(t, 1, cfg)[0]
	succeeded(moveResident.Call(t.Context(), n, "ann", "Oslo"))(t)
	succeeded(residentsOf(t.Context(), n, "Oslo"))(t)
	return n
}

func TestQueriesOverHTTP(t *testing.T) {
	t.Parallel()
	site := "http://" + openResidents(t, quern.Config{Kinds: append(webKinds(), residents())}).HTTPAddr()
	wantResponse(t, site+findPath, `{"kind":"Resident","index":"byCity","from":"Oslo","to":"\"Oslo\""}`,
		`^200{"grains":\[{"key":"ann","value":"\\"Oslo\\"","state":"{\\"City\\":\\"Oslo\\"}",.*"next":""}$`)
	wantResponse(t, site+findPath, `{"kind":"Resident","index":"byTown"}`, `hasnoindexbyTown;ithasbyCity`)
	prefix := `{"kind":"Resident","index":"byCity","keysOnly":true,"where":[{"operator":"^=","value":"Os"}]}`
	wantResponse(t, site+wherePath, prefix, `^200{"grains":\[{"key":"ann","value":"\\"Oslo\\"","state":"",`)
	wantResponse(t, site+findPath, prefix, `^400.*callFindWhere`)
	wantResponse(t, site+totalPath, `{"kind":"Resident","index":"byCity","by":["1"]}`,
		`^200{"totals":\[{"value":"\[\\"Oslo\\"\]","count":"1","sum":"0"}\]}$`)
	wantResponse(t, site+changesPath, `{"kind":"Resident"}`, `^200{"changes":\[{"key":"ann","version":"\d+","state":"{.*"cursor":"[\w-]+"`)
	wantResponse(t, site+changesPath, `{"kind":"Resident","after":"x"}`, `^400.*malformed`)
	wantResponse(t, site+"/openapi.json", "", `"`+changesPath+`".*"x-kinds":{"Resident":{"state":{"\$ref":"[^"]*resident"}}}.*"`+findPath+`".*"x-kinds":{"Resident":{"fields":{},"indexes":{"byCity":"string"},.*"`+wherePath+`".*"`+totalPath+`"`)
}

// TestRightsOfQueries uses a kind that has been renamed. As for any read, a right covers only the name that it has.
func TestRightsOfQueries(t *testing.T) {
	t.Parallel()
	for right, allowed := range map[string]string{"read Resident *": "Resident", "read Tenant *": "Tenant", "write Resident a*": "", "write counter *": ""} {
		path := filepath.Join(t.TempDir(), "access.yaml")
		accessFile(t, path, []string{"one"}, right)
		n := openResidents(t, quern.Config{Access: path, Kinds: []*grains.Kind{residents().StoredAs("Tenant")}})
		site := "http://" + n.HTTPAddr()
		for _, name := range []string{"Resident", "Tenant"} {
			want := "^403"
			if name == allowed {
				want = `^200.*"ann"`
			}
			wantResponse(t, site+findPath, `{"kind":"`+name+`","index":"byCity"}`, want)
			wantResponse(t, site+findPath, `{"kind":"`+name+`","from":"ann","to":"ann"}`, want)
			wantResponse(t, site+wherePath, `{"kind":"`+name+`","where":[{"value":"ann"}]}`, want)
			wantResponse(t, site+totalPath, `{"kind":"`+name+`","index":"byCity"}`, want[:len("^200")])
			wantResponse(t, site+changesPath, `{"kind":"`+name+`"}`, want)
		}
		for _, shown := range []string{wantResponse(t, site+"/openapi.json", "", "^200"), wantResponse(t, site+"/quern.v1.KindService/List", "{}", "^200")} {
			if strings.Contains(shown, "byCity") != (allowed == "Resident") {
				t.Errorf("%s: got %s", right, shown)
			}
		}
		c := dialNode(t, n, client.Options{Token: func() (string, error) { return "one", nil }})
		_, found := residentsOf(t.Context(), c, "Oslo")
		_, followed := catchUp(t.Context(), c, "", map[string]string{})
		for _, err := range []error{found, followed} {
			if (allowed == "Resident" && err != nil) || (allowed != "Resident" && !errors.Is(err, failure.Denied)) {
				t.Errorf("%s: got %v", right, err)
			}
		}
	}
}

// describeAndRefuse is an interceptor that allows only the index byCity.
func describeAndRefuse(ctx context.Context, call grains.Call, next func(context.Context) error) error {
	if call.Index == "byCity" {
		return next(ctx)
	}
	return fmt.Errorf("%s,%s,%s,%s,%t", call.Kind, call.Key, call.Method, call.Index, call.ReadOnly)
}

func TestInterceptorsSeeQueries(t *testing.T) {
	t.Parallel()
	kind := residents().StoredAs("Tenant").PublicQueries()
	n := openResidents(t, quern.Config{Kinds: []*grains.Kind{kind}, Interceptors: []grains.Interceptor{describeAndRefuse}})
	mounted := httptest.NewServer(n.Handler(kind))
	defer mounted.Close()
	for site, name := range map[string]string{"http://" + n.HTTPAddr(): "Tenant", mounted.URL: "Resident"} {
		wantResponse(t, site+findPath, `{"kind":"`+name+`","index":"byCity"}`, `^200.*"ann"`)
		wantResponse(t, site+totalPath, `{"kind":"`+name+`","index":"byCity"}`, `^200.*"count":"1"`)
		for _, path := range []string{findPath, wherePath, totalPath} {
			wantResponse(t, site+path, `{"kind":"`+name+`","index":"other"}`, `^403.*"Resident,,\$find,other,true"`)
		}
		wantResponse(t, site+changesPath, `{"kind":"`+name+`"}`, `^403.*"Resident,,\$changes,,true"`)
	}
	if _, err := catchUp(t.Context(), dialNode(t, n, client.Options{}), "", nil); !errors.Is(err, failure.Denied) {
		t.Errorf("got %v", err)
	}
}

func TestHandlerServesOnlyPublicQueries(t *testing.T) {
	t.Parallel()
	private, web := residents(), webKinds()
	public, unmounted := web[0].PublicQueries(), web[1].TrackChanges().PublicQueries()
	n := openResidents(t, quern.Config{Kinds: []*grains.Kind{private, public, unmounted}})
	for _, kinds := range [][]*grains.Kind{{private}, {private, public}} {
		mounted := httptest.NewServer(n.Handler(kinds...))
		for _, path := range []string{findPath, wherePath, totalPath, changesPath} {
			for _, name := range []string{"Resident", "test.Gauge"} {
				wantResponse(t, mounted.URL+path, `{"kind":"`+name+`"}`, `^(404|400|501).*thishandler`)
			}
		}
		if len(kinds) == 2 {
			wantResponse(t, mounted.URL+findPath, `{"kind":"Wall"}`, `^200`)
		}
		if document := wantResponse(t, mounted.URL+"/openapi.json", "", "^200"); strings.Contains(document, "KeyService") {
			t.Errorf("got %s", document)
		}
		mounted.Close()
	}
	wantResponse(t, "http://"+n.HTTPAddr()+"/openapi.json", "", `"test.Gauge":{"state":{"\$ref":"[^"]*CounterEvent"}}`)
}
