package main

import (
	"crypto/hmac"
	"crypto/sha256"
	"encoding/json"
	"fmt"
	"maps"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"

	"github.com/quern-io/quern/grains"
	"github.com/quern-io/quern/grains/grainstest"
)

func TestOnlyAdminsMakeKeys(t *testing.T) {
	w := grainstest.New(t, kinds()...)
	ann := grains.WithUser(t.Context(), "ann")
	if err := OrgAt(w, "acme").Create(ann); err != nil {
		t.Fatal(err)
	}
	bob := grains.WithUser(t.Context(), "bob")
	r := httptest.NewRequestWithContext(bob, http.MethodPost, "/api/Org/NewKey?key=acme", strings.NewReader("{}"))
	r.Header.Set("Content-Type", "application/json")
	got := httptest.NewRecorder()
	service{node: w}.routes().ServeHTTP(got, r)
	if got.Code != http.StatusForbidden {
		t.Error(got.Code, got.Body)
	}
}

// site makes requests to a service in which ann has created acme.
type site struct {
	t       *testing.T
	handler http.Handler
}

func newSite(t *testing.T) site {
	t.Helper()
	s := site{t, service{grainstest.New(t, kinds()...), []byte("secret")}.routes()}
	s.post(http.StatusOK, "ann", "/api/Org/Create?key=acme", "{}")
	return s
}

// post makes a request as a user who has logged in, unless the name is empty. It checks the status.
func (s site) post(want int, user, path, body string, header ...string) []byte {
	s.t.Helper()
	r := httptest.NewRequestWithContext(grains.WithUser(s.t.Context(), user), http.MethodPost, path, strings.NewReader(body))
	r.Header.Set("Content-Type", "application/json")
	if len(header) == 2 {
		r.Header.Set(header[0], header[1])
	}
	got := httptest.NewRecorder()
	s.handler.ServeHTTP(got, r)
	if got.Code != want {
		s.t.Errorf("%s as %q: got status %d, want %d: %s", path, user, got.Code, want, got.Body)
	}
	return got.Body.Bytes()
}

func decode[T any](t *testing.T, body []byte) (value T) {
	t.Helper()
	if err := json.Unmarshal(body, &value); err != nil {
		t.Fatal(err)
	}
	return value
}

func TestARetryMakesNoSecondKey(t *testing.T) {
	s := newSite(t)
	newKey := func() string {
		return decode[string](t, s.post(http.StatusOK, "ann", "/api/Org/NewKey?key=acme", "{}", "Idempotency-Key", "once"))
	}
	if first, second := newKey(), newKey(); first != second {
		t.Errorf("got the keys %s and %s", first, second)
	}
}

func TestKeysAndPayments(t *testing.T) {
	s := newSite(t)
	s.post(http.StatusConflict, "bob", "/api/Org/Create?key=acme", "{}")
	s.post(http.StatusForbidden, "bob", "/api/Org/SetRole?key=acme", `{"User":"bob","Role":"admin"}`)

	bearer := "Bearer " + decode[string](t, s.post(http.StatusOK, "ann", "/api/Org/NewKey?key=acme", "{}"))
	s.post(http.StatusForbidden, "", "/api/Org/NewKey?key=acme", "{}", "Authorization", bearer)
	s.post(http.StatusUnauthorized, "", "/api/Org/Create?key=new", "{}", "Authorization", "Bearer acme/guess")

	const event = `{"id":"evt_1","type":"payment","customer":"acme","amount":500,"live":true}`
	mac := hmac.New(sha256.New, []byte("secret"))
	mac.Write([]byte(event))
	s.post(http.StatusForbidden, "", "/hooks/payments", event, "Signature", "00")
	for range 2 {
		s.post(http.StatusOK, "", "/hooks/payments", event, "Signature", fmt.Sprintf("%x", mac.Sum(nil)))
	}
	s.post(http.StatusOK, "", "/api/Org/Spend?key=acme", "500", "Authorization", bearer)
	s.post(http.StatusPaymentRequired, "", "/api/Org/Spend?key=acme", "1", "Authorization", strings.Replace(bearer, "Bearer", "bearer", 1))

	const stray = `{"id":"evt_2","type":"payment","customer":"nobody","amount":500}`
	mac.Reset()
	mac.Write([]byte(stray))
	s.post(http.StatusNotFound, "", "/hooks/payments", stray, "Signature", fmt.Sprintf("%x", mac.Sum(nil)))
}

func TestListsAndTotals(t *testing.T) {
	s := newSite(t)
	for day := range 52 {
		s.post(http.StatusOK, "ann", fmt.Sprint("/api/Invoice/Issue?key=acme/", day), fmt.Sprintf(`{"Status":"unpaid","Customer":"alice","Day":%d,"Cents":10}`, day))
	}
	s.post(http.StatusOK, "ann", "/api/Invoice/Issue?key=acme/a", `{"Status":"paid","Customer":"alan","Cents":900}`)
	s.post(http.StatusOK, "ann", "/api/Invoice/Issue?key=acme/b", `{"Status":"unpaid","Customer":"carol","Cents":5}`)
	s.post(http.StatusOK, "bob", "/api/Org/Create?key=other", "{}")
	s.post(http.StatusOK, "bob", "/api/Invoice/Issue?key=other/1", `{"Org":"acme","Status":"unpaid","Customer":"alice","Cents":7}`)
	s.post(http.StatusForbidden, "bob", "/api/Org/Invoices?key=acme", "{}")

	page := func(after grains.Cursor) List {
		filter := fmt.Sprintf(`{"Status":"unpaid","Customer":"al","Cursor":%q}`, after)
		return decode[List](t, s.post(http.StatusOK, "ann", "/api/Org/Invoices?key=acme", filter))
	}
	first := page("")
	if len(first.Invoices) != 50 || first.Invoices[0].Day != 51 {
		t.Errorf("the first page is %+v, want 50 invoices, newest first", first)
	}
	if last := page(first.Next); len(last.Invoices) != 2 || last.Next != "" {
		t.Errorf("the last page is %+v, want 2 invoices and no cursor", last)
	}

	got := decode[map[string]int64](t, s.post(http.StatusOK, "ann", "/api/orgs/acme/totals", "{}"))
	if want := map[string]int64{"paid": 900, "unpaid": 525}; !maps.Equal(got, want) {
		t.Errorf("got the totals %v, want %v", got, want)
	}
}

func TestTheDashboardIsLive(t *testing.T) {
	w := grainstest.New(t, kinds()...)
	ann := grains.WithUser(t.Context(), "ann")
	for got, err := range OrgAt(w, "acme").WatchDashboard(ann) {
		if err != nil || len(got.Online) != 1 {
			t.Fatal(got, err)
		}
		if got.UnpaidCents == 10 {
			break
		}
		if err := InvoiceAt(w, "acme/1").Issue(ann, Invoice{Status: "unpaid", Cents: 10}); err != nil {
			t.Fatal(err)
		}
	}
}
