// Command patterns is a node with the small kinds that the guide shows: accounts, periodic work, data that
// expires, timelines that subscribe to authors, windows of time, a ranking, rules across grains, a survey, rate limits, and a workflow.
package main

import (
	"context"
	"log/slog"

	"github.com/quern-io/quern/grains"
	"github.com/quern-io/quern/serve"
)

//go:generate go run github.com/quern-io/quern/cmd/quern-generate

func main() { serve.Program{Kinds: kinds(pretend{})}.Main() }

// kinds lists all kinds, for the program and for its tests.
func kinds(cards Cards) []*grains.Kind {
	return []*grains.Kind{
		NewAccountKind(cards), NewSubscriptionKind(cards), NewBuyerKind(),
		NewLoginKind(), NewMeterKind(), NewAuthorKind(), NewTimelineKind(), NewTrafficKind(), NewBoardKind(),
		NewMemberKind(), NewNicknameKind(), NewArticleKind(), NewCommentKind(),
		NewSurveyKind(), NewVoterKind(), NewCourierKind(), NewThrottleKind(), NewPlanKind(),
		NewPurchaseKind(cards), NewChargesKind(cards, chargeLimits), // a workflow and a queue
	}
}

// Cards is a payment provider. It applies each id only once.
type Cards interface {
	Charge(ctx context.Context, id, customer string, cents int64) (receipt string, err error)
	Refund(ctx context.Context, id, receipt string) error
}

// pretend is a payment provider that only logs.
type pretend struct{}

func (pretend) Charge(ctx context.Context, id, customer string, cents int64) (string, error) {
	slog.InfoContext(ctx, "charged a card", "id", id, "customer", customer, "cents", cents)
	return id, nil
}

func (pretend) Refund(ctx context.Context, id, receipt string) error {
	slog.InfoContext(ctx, "refunded a charge", "id", id, "receipt", receipt)
	return nil
}
