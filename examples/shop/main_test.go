package main

import (
	"errors"
	"fmt"
	"net/http"
	"os"
	"strings"
	"sync"
	"testing"

	"github.com/quern-io/quern/serve"
	"github.com/quern-io/quern/workflow"
)

// providerURL is the environment variable that makes the test binary run the shop, with the provider at that URL.
const providerURL = "SHOP_TEST_PROVIDER"

func TestMain(m *testing.M) {
	hashRounds = 1
	if url := os.Getenv(providerURL); url != "" {
		serve.Program{Kinds: kinds(remoteCards(url)), Start: start}.Main()
		return
	}
	m.Run()
}

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// provider is a payment provider that charges once for each ID.
type provider struct {
	decide  func() error // if not nil, it runs before each charge
	charges sync.Map     // the cents by receipt
}

func (p *provider) Charge(a *workflow.Attempt, cents int64) (string, error) {
	if p.decide != nil {
		if err := p.decide(); err != nil {
			return "", err
		}
	}
	p.charges.Store(a.ID(), cents)
	return a.ID(), nil
}

func (p *provider) Refund(_ *workflow.Attempt, receipt string) error {
	p.charges.Delete(receipt)
	return nil
}

// charged returns the sum of the charges that have not been refunded.
func (p *provider) charged() (sum int64) {
	for _, cents := range p.charges.Range {
		sum += cents.(int64)
	}
	return sum
}

func (p *provider) expect(t *testing.T, want int64) {
	t.Helper()
	if got := p.charged(); got != want {
		t.Errorf("the cards were charged %d cents, want %d", got, want)
	}
}

// remoteCards is the URL of a provider that outlives the shop's process. It declines with the status 402.
type remoteCards string

func (url remoteCards) Charge(a *workflow.Attempt, cents int64) (string, error) {
	r, err := http.NewRequestWithContext(a, http.MethodPost, fmt.Sprint(url, "?cents=", cents), strings.NewReader(a.ID()))
	if err != nil {
		return "", err
	}
	response, err := http.DefaultClient.Do(r)
	if err != nil {
		return "", err
	}
	defer response.Body.Close()
	if response.StatusCode == http.StatusPaymentRequired {
		return "", Declined
	}
	if response.StatusCode != http.StatusOK {
		return "", errors.New(response.Status)
	}
	return a.ID(), nil
}

func (remoteCards) Refund(*workflow.Attempt, string) error {
	return errors.New("no test with a process expects a refund")
}
