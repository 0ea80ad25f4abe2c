"""A lookup by email, a unique field, a leaderboard and a tag search. Needs a server, by default at 127.0.0.1:9090."""

from kvstore import Client, Entry, Transaction, descending, each, field, field_contains, nocase

USERS, EMAILS, PLAYERS, POSTS = "examples/users/", "examples/email/", "examples/players/", "examples/posts/"


def find_by_email(kv: Client, email: str) -> Entry | None:
    """Returns the user with this email. The filter uses the index of /email."""
    return next(kv.range(prefix=USERS, filter=[field("/email", "==", email.lower())], limit=1), None)


def set_email(kv: Client, id: str, email: str) -> None:
    """Creates a user or changes the user's email, unless another user has the address."""
    email = email.lower()

    def claim(t: Transaction) -> None:
        owner = t.get(EMAILS + email)
        if owner and owner.json() != id:
            raise ValueError(f"{email} is taken")

        found = t.get(USERS + id)
        user = found.json() if found else {}
        if user.get("email", email) != email:
            t.delete(EMAILS + user["email"])
        t.put(EMAILS + email, id)
        t.put(USERS + id, {**user, "email": email})

    kv.transact(claim)


def top_players(kv: Client, count: int) -> list[Entry]:
    """Returns the players with the highest scores, best first."""
    return list(kv.query(prefix=PLAYERS, order_by="/score", reverse=True, limit=count))


def rank(kv: Client, score: int) -> int:
    """Returns the rank of a score, by counting the higher scores in the index."""
    return 1 + kv.query_count(prefix=PLAYERS, order_by="/score", filter=[field("/score", ">", score)])


def show_users(kv: Client) -> None:
    kv.create_index("example-users-by-email", prefix=USERS, fields=["/email"])

    set_email(kv, "1", "ada@example.com")
    try:
        set_email(kv, "2", "Ada@Example.com")
    except ValueError as error:
        print("rejected:", error)

    set_email(kv, "1", "lovelace@example.com")
    set_email(kv, "2", "ada@example.com")
    if user := find_by_email(kv, "ada@example.com"):
        print("found:", user.key)

    kv.drop_index("example-users-by-email")


def show_leaderboard(kv: Client) -> None:
    kv.create_index("example-players-by-score", prefix=PLAYERS, fields=["/score"])

    for name, score in {"ada": 120, "bob": 95, "eve": 310, "max": 40}.items():
        kv.put(PLAYERS + name, {"score": score})
    for player in top_players(kv, 2):
        print(player.key, player.json()["score"])
    print("rank of 95:", rank(kv, 95))

    kv.drop_index("example-players-by-score")


def show_posts(kv: Client) -> None:
    """Prints the posts that have a tag in any case, by descending likes and then by title."""
    order = [descending("/likes"), "/title"]
    kv.create_index("example-posts-by-tag", prefix=POSTS, fields=[nocase(each("/tags")), *order])

    kv.put(POSTS + "1", {"title": "Logs", "likes": 3, "tags": ["raft", "disk"]})
    kv.put(POSTS + "2", {"title": "Votes", "likes": 8, "tags": ["Raft"]})
    for post in kv.query(prefix=POSTS, filter=[field_contains("/tags", "RAFT")], ignore_case=["/tags"], sort=order):
        print("tagged:", post.key)

    kv.drop_index("example-posts-by-tag")


def main() -> None:
    with Client(timeout=30) as kv:
        show_users(kv)
        show_leaderboard(kv)
        show_posts(kv)
        for prefix in (USERS, EMAILS, PLAYERS, POSTS):
            kv.delete_range(prefix=prefix)


if __name__ == "__main__":
    main()
