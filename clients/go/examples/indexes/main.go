// Indexes shows a lookup by email, a unique field, a leaderboard and a search by tag.
package main

import (
	"context"
	"errors"
	"fmt"
	"iter"
	"log"
	"strings"
	"time"

	kvstore "github.com/kvstore/kvstore/clients/go"
)

const users, emails, players, posts = "example/users/", "example/email/", "example/players/", "example/posts/"

var errTaken = errors.New("the email is taken")

// findByEmail returns the user with this email, or nil. The filter uses the index of /email.
func findByEmail(ctx context.Context, client *kvstore.Client, email string) (*kvstore.Entry, error) {
	filter := kvstore.WithFilter(kvstore.Field("/email").Equal(email))
	for user, err := range client.Range(ctx, kvstore.WithPrefix(users), filter, kvstore.WithLimit(1)) {
		return user, err
	}
	return nil, nil
}

// setEmail creates a user or changes the user's email, unless another user has the address.
func setEmail(ctx context.Context, client *kvstore.Client, id, email string) error {
	email = strings.ToLower(email)

	return client.Transact(ctx, func(t *kvstore.Transaction) error {
		owner, user := id, map[string]any{}
		if err := errors.Join(load(t, emails+email, &owner), load(t, users+id, &user)); err != nil {
			return err
		}
		if owner != id {
			return errTaken
		}

		if old, found := user["email"].(string); found && old != email {
			t.Delete(emails + old)
		}
		user["email"] = email
		t.Put(emails+email, id)
		t.Put(users+id, user)
		return nil
	})
}

// load decodes a document into target, and leaves target unchanged if the key is missing.
func load(t *kvstore.Transaction, key string, target any) error {
	entry, err := t.Get(key)
	if err != nil || entry == nil {
		return err
	}
	return entry.JSON(target)
}

// topPlayers iterates over the players with the highest scores, best first.
func topPlayers(ctx context.Context, client *kvstore.Client, count uint64) iter.Seq2[*kvstore.Entry, error] {
	return client.Query(ctx,
		kvstore.WithPrefix(players), kvstore.WithOrderBy("/score"), kvstore.WithReverse(), kvstore.WithLimit(count))
}

// rank returns the rank of a score, by counting the higher scores in the index.
func rank(ctx context.Context, client *kvstore.Client, score int) (int, error) {
	higher := kvstore.WithFilter(kvstore.Field("/score").Greater(score))
	count, err := client.QueryCount(ctx, kvstore.WithPrefix(players), kvstore.WithOrderBy("/score"), higher)
	return count + 1, err
}

func showUsers(ctx context.Context, client *kvstore.Client) error {
	index := kvstore.IndexDefinition{Name: "example-users-by-email", Prefix: users, Fields: []string{"/email"}}
	if _, err := client.CreateIndex(ctx, index); err != nil {
		return err
	}

	for _, change := range []struct{ id, email string }{
		{"1", "ada@example.com"}, {"2", "ada@example.com"}, {"1", "lovelace@example.com"}, {"2", "ada@example.com"},
	} {
		if err := setEmail(ctx, client, change.id, change.email); errors.Is(err, errTaken) {
			fmt.Println("rejected:", err)
		} else if err != nil {
			return err
		}
	}

	user, err := findByEmail(ctx, client, "ada@example.com")
	if err != nil {
		return err
	}
	if user != nil {
		fmt.Println("found:", user.Key)
	}

	_, err = client.DropIndex(ctx, index.Name)
	return err
}

func showLeaderboard(ctx context.Context, client *kvstore.Client) error {
	index := kvstore.IndexDefinition{Name: "example-players-by-score", Prefix: players, Fields: []string{"/score"}}
	if _, err := client.CreateIndex(ctx, index); err != nil {
		return err
	}

	for name, score := range map[string]int{"ada": 120, "bob": 95, "eve": 310, "max": 40} {
		if _, err := client.Put(ctx, players+name, map[string]int{"score": score}); err != nil {
			return err
		}
	}

	for player, err := range topPlayers(ctx, client, 2) {
		if err != nil {
			return err
		}
		fmt.Println(player.Key, player.Text)
	}
	position, err := rank(ctx, client, 95)
	if err != nil {
		return err
	}
	fmt.Println("rank of 95:", position)

	_, err = client.DropIndex(ctx, index.Name)
	return err
}

// showPosts prints the posts that have a tag in any case, by descending likes and then by title.
func showPosts(ctx context.Context, client *kvstore.Client) error {
	order := []string{kvstore.Descending("/likes"), "/title"}
	fields := append([]string{kvstore.NoCase(kvstore.Each("/tags"))}, order...)
	index := kvstore.IndexDefinition{Name: "example-posts-by-tag", Prefix: posts, Fields: fields}
	if _, err := client.CreateIndex(ctx, index); err != nil {
		return err
	}

	if _, err := client.BatchPutText(ctx, map[string]string{
		posts + "1": `{"title": "Logs", "likes": 3, "tags": ["raft", "disk"]}`,
		posts + "2": `{"title": "Votes", "likes": 8, "tags": ["Raft"]}`,
	}); err != nil {
		return err
	}

	tagged := kvstore.WithMembership(kvstore.Field("/tags").Contains("RAFT"))
	for post, err := range client.Query(ctx,
		kvstore.WithPrefix(posts), tagged, kvstore.WithIgnoreCase("/tags"), kvstore.WithSort(order...),
	) {
		if err != nil {
			return err
		}
		fmt.Println("tagged:", post.Key)
	}

	_, err := client.DropIndex(ctx, index.Name)
	return err
}

func main() {
	client, err := kvstore.New(kvstore.Config{Timeout: 30 * time.Second})
	if err != nil {
		log.Fatal(err)
	}
	defer client.Close()
	ctx := context.Background()

	if err := errors.Join(showUsers(ctx, client), showLeaderboard(ctx, client), showPosts(ctx, client)); err != nil {
		log.Fatal(err)
	}
	for _, prefix := range []string{users, emails, players, posts} {
		if _, err := client.DeleteRange(ctx, kvstore.WithPrefix(prefix)); err != nil {
			log.Fatal(err)
		}
	}
}
