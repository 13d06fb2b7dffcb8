package main

import (
	"context"
	"fmt"
	"net"
	"net/http"
	"net/netip"
	"strings"
	"syscall"

	"github.com/quern-io/quern/failure"
)

// PrivateAddress refuses a webhook that is not on the internet.
const PrivateAddress = failure.Refusal("PRIVATE_ADDRESS")

// outside reaches only public addresses. It checks each one as it dials, so neither a name nor a redirect gets around it.
var outside = &http.Client{Transport: &http.Transport{DialContext: (&net.Dialer{Control: refusePrivate}).DialContext}}

func refusePrivate(_, address string, _ syscall.RawConn) error {
	to, err := netip.ParseAddrPort(address)
	ip := to.Addr().Unmap()
	if err != nil || !ip.IsGlobalUnicast() || ip.IsPrivate() || sharedAddresses.Contains(ip) {
		return PrivateAddress
	}
	return nil
}

// sharedAddresses are those of RFC 6598, which many clouds and VPNs use for private networks.
var sharedAddresses = netip.MustParsePrefix("100.64.0.0/10")

// post sends a text to a customer's URL.
func post(ctx context.Context, url, id, text string) error {
	request, err := http.NewRequestWithContext(ctx, http.MethodPost, url, strings.NewReader(text))
	if err != nil {
		return err
	}
	request.Header.Set("Idempotency-Key", id)
	reply, err := outside.Do(request)
	if err != nil {
		return err
	}
	defer func() { _ = reply.Body.Close() }()
	if reply.StatusCode >= http.StatusMultipleChoices {
		return fmt.Errorf("the webhook returned %s", reply.Status)
	}
	return nil
}
