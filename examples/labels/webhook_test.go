package main

import (
	"errors"
	"net/http"
	"net/http/httptest"
	"testing"
)

func TestRefusePrivate(t *testing.T) {
	t.Parallel()
	for address, public := range map[string]bool{
		"127.0.0.1:7412": false, "0.0.0.0:7412": false, "[::1]:7412": false, "[::ffff:10.0.0.1]:80": false, "[fd00::1]:80": false,
		"192.168.0.1:80": false, "169.254.0.1:80": false, "100.64.0.1:80": false, "192.0.2.1:443": true, "[2001:db8::1]:443": true,
	} {
		if err := refusePrivate("tcp", address, nil); (err == nil) != public {
			t.Errorf("%s: %v", address, err)
		}
	}
}

func TestWebhookCannotReachThisMachine(t *testing.T) {
	t.Parallel()
	local := httptest.NewServer(http.HandlerFunc(func(http.ResponseWriter, *http.Request) { t.Error("the request has arrived") }))
	defer local.Close()
	if err := post(t.Context(), local.URL, "1", "label"); !errors.Is(err, PrivateAddress) {
		t.Error(err)
	}
}
