package main

import (
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"math"
	"net/url"
	"slices"
	"strconv"
	"strings"
	"time"

	core "github.com/envoyproxy/go-control-plane/envoy/config/core/v3"
	common "github.com/envoyproxy/go-control-plane/envoy/extensions/common/ratelimit/v3"
	rls "github.com/envoyproxy/go-control-plane/envoy/service/ratelimit/v3"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/types/known/durationpb"

	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/grains"
	"github.com/quern-io/quern/handles"
)

// service implements Envoy's rate limit API.
type service struct {
	rls.UnimplementedRateLimitServiceServer

	to      handles.Invoker
	domains map[string]descriptors
}

// A check is a descriptor of a request that has a limit.
type check struct {
	take   Take
	key    string // of the grain
	limit  *rateLimit
	status *rls.RateLimitResponse_DescriptorStatus
}

// quotaPatience is how long a check with a quota goes on.
const quotaPatience = 30 * time.Second

// ShouldRateLimit counts a request for all its limits, or for none.
func (s *service) ShouldRateLimit(ctx context.Context, in *rls.RateLimitRequest) (*rls.RateLimitResponse, error) {
	out := &rls.RateLimitResponse{OverallCode: rls.RateLimitResponse_OK}
	checks, err := s.plan(in, out)
	if err != nil {
		return nil, status.Error(codes.InvalidArgument, err.Error())
	}
	if len(checks) == 0 {
		return out, nil
	}
	// By default, Envoy serves a request whose check has timed out. A quota must still count it.
	if slices.ContainsFunc(checks, func(c check) bool { return c.take.Unit == month }) {
		var cancel context.CancelFunc
		ctx, cancel = context.WithTimeout(context.WithoutCancel(ctx), quotaPatience)
		defer cancel()
	}
	id := strings.Join(metadata.ValueFromIncomingContext(ctx, "idempotency-key"), ",")
	if len(checks) == 1 {
		err = s.takeOne(ctx, id, checks[0])
	} else {
		err = s.takeAll(ctx, id, checks)
	}
	switch e, _ := errors.AsType[*failure.Error](err); {
	case err == nil:
	case e.NotNow():
		seconds := (e.RetryAfter + time.Second - 1) / time.Second
		out.OverallCode = rls.RateLimitResponse_OVER_LIMIT
		out.ResponseHeadersToAdd = []*core.HeaderValue{{Key: "retry-after", Value: strconv.Itoa(int(seconds))}}
	case e != nil:
		return nil, status.Error(codes.Code(e.Reason.Code()), e.Error())
	default:
		return nil, err
	}
	return out, nil
}

func (s *service) takeOne(ctx context.Context, id string, c check) error {
	got, err := c.method().IdempotencyKey(id).Call(ctx, s.to, c.key, c.take)
	c.report(got, err)
	return err
}

func (s *service) takeAll(ctx context.Context, id string, checks []check) error {
	txn := handles.NewTxn(s.to, checks[0].key).IdempotencyKey(id)
	replies := make([]grains.Reply[Status], len(checks))
	for i, c := range checks {
		replies[i] = c.method().In(txn, c.key, c.take)
	}
	err := txn.Commit(ctx)
	for i, c := range checks {
		if err == nil {
			c.report(replies[i].Value())
		} else if own := replies[i].Verdict(); own != nil && !errors.Is(own, err) { // a call without a verdict has the error of all
			c.report(Status{}, own)
		}
	}
	return err
}

func (c check) method() grains.WriteMethod[Take, Status] {
	switch {
	case c.take.Burst != 0:
		return BucketMethods.Take
	case c.take.Unit == month:
		return QuotaMethods.Take
	default:
		return WindowMethods.Take
	}
}

// report describes the reply or the refusal of a check in the response.
func (c check) report(got Status, err error) {
	if e, _ := errors.AsType[*failure.Error](err); e.NotNow() {
		c.status.Code = rls.RateLimitResponse_OVER_LIMIT
		got.Left, _ = strconv.ParseInt(e.Details()["left"], 10, 64)
		got.Reset = e.RetryAfter
	}
	unit := rls.RateLimitResponse_RateLimit_Unit(rls.RateLimitResponse_RateLimit_Unit_value[strings.ToUpper(string(c.take.Unit))])
	c.status.CurrentLimit = &rls.RateLimitResponse_RateLimit{Name: c.limit.Name, RequestsPerUnit: uint32(c.take.Limit), Unit: unit}
	c.status.LimitRemaining = uint32(got.Left)
	c.status.DurationUntilReset = durationpb.New(got.Reset)
}

// plan adds a status to the response for each descriptor of a request, and returns the checks that must fill them in.
func (s *service) plan(in *rls.RateLimitRequest, out *rls.RateLimitResponse) (checks []check, _ error) {
	if in.GetDomain() == "" || len(in.GetDescriptors()) == 0 {
		return nil, errors.New("a request needs a domain and a descriptor")
	}
	var replaced []limitName
	for _, d := range in.GetDescriptors() {
		c := check{status: &rls.RateLimitResponse_DescriptorStatus{Code: rls.RateLimitResponse_OK}}
		out.Statuses = append(out.Statuses, c.status)
		var path string
		if c.limit, path = s.find(in.GetDomain(), d); c.limit == nil {
			continue
		}
		replaced = append(replaced, c.limit.Replaces...)
		if c.limit.Unlimited {
			c.status.LimitRemaining = math.MaxUint32
			continue
		}
		c.take = Take{Rule: c.limit.rule(), Hits: hitsOf(in, d)}
		if !c.take.Unit.valid() {
			return nil, fmt.Errorf("the limit in the descriptor %s has the unit %s", path, c.limit.Unit)
		}
		c.key = shorten(string(c.take.Unit) + "/" + path)
		checks = append(checks, c)
	}
	return slices.DeleteFunc(checks, func(c check) bool { return slices.Contains(replaced, limitName{c.limit.Name}) }), nil
}

// find returns the limit of a request's descriptor, or nil, and the path that identifies its count. The values
// come from the public, so the path escapes them: braces in a key would choose the grain's shard.
func (s *service) find(domain string, d *common.RateLimitDescriptor) (limit *rateLimit, _ string) {
	level, known := s.domains[domain]
	own := d.GetLimit()
	var path strings.Builder
	path.WriteString(url.QueryEscape(domain))
	for _, entry := range d.GetEntries() {
		found, value := level.match(entry.GetKey(), entry.GetValue()), entry.GetValue()
		limit, level = nil, nil
		if found != nil {
			limit, level = found.Limit, found.Descriptors
			if found.Shared && own == nil {
				value = found.Value
			}
		}
		path.WriteString("/" + url.QueryEscape(entry.GetKey()) + "=" + url.QueryEscape(value))
	}
	if known && own != nil {
		limit = &rateLimit{Unit: own.GetUnit().String(), Requests: new(count(own.GetRequestsPerUnit()))}
	}
	return limit, path.String()
}

// shorten replaces the end of a key that is too long for a grain with its hash.
func shorten(key string) string {
	const longest = 256
	if len(key) <= longest {
		return key
	}
	return fmt.Sprintf("%s#%x", key[:longest], sha256.Sum256([]byte(key)))
}

func hitsOf(in *rls.RateLimitRequest, d *common.RateLimitDescriptor) int64 {
	hits := int64(max(in.GetHitsAddend(), 1))
	if own := d.GetHitsAddend(); own != nil {
		hits = int64(min(own.GetValue(), math.MaxUint32+1)) // that exceeds every limit
	}
	if d.GetIsNegativeHits() {
		return -hits
	}
	return hits
}
