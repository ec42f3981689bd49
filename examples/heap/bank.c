/* A bank that processes on any nodes update with transactions. Any of them can be killed at any time.
 *
 *     cc bank.c -o bank $(pkg-config --cflags --libs scifs)
 *     ./bank /dsm/bank deposit ann 100       opens the account if necessary
 *     ./bank /dsm/bank transfer ann bob 30   fails if ann has less than 30
 *     ./bank /dsm/bank collect ann bob 500   waits until ann has 500
 *     ./bank /dsm/bank list */
#include <errno.h>
#include <inttypes.h>
#include <scifs.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

enum { NAME_BYTES = 32, INSUFFICIENT_FUNDS = 1 };

struct account {
    struct account *next;
    uint64_t balance;
    char name[NAME_BYTES];
};

struct bank {
    struct account *accounts;
};

struct order {
    struct bank *bank;
    const char *from, *to;
    uint64_t amount;
    int should_wait;
};

static struct account *find_or_open(scifs_tx_t *tx, struct bank *bank, const char *name) {
    struct account *first = scifs_tx_load_pointer(tx, &bank->accounts);
    for (struct account *account = first; account; account = scifs_tx_load_pointer(tx, &account->next)) {
        char found[NAME_BYTES];
        scifs_tx_read(tx, found, account->name, NAME_BYTES);
        if (strcmp(found, name) == 0) return account;
    }
    /* The memory is zeroed, and is freed again unless the transaction commits. */
    struct account *account = scifs_tx_alloc(tx, sizeof *account);
    scifs_tx_write(tx, account->name, name, strlen(name));
    scifs_tx_store_pointer(tx, &account->next, first);
    scifs_tx_store_pointer(tx, &bank->accounts, account);
    return account;
}

static int deposit(scifs_tx_t *tx, void *argument) {
    struct order *order = argument;
    struct account *to = find_or_open(tx, order->bank, order->to);
    uint64_t balance = scifs_tx_load(tx, &to->balance) + order->amount;
    scifs_tx_store(tx, &to->balance, balance);
    /* The body may run several times, but this is printed once, after the commit. */
    scifs_tx_printf(tx, "%s has %" PRIu64 "\n", order->to, balance);
    return 0;
}

static int transfer(scifs_tx_t *tx, void *argument) {
    struct order *order = argument;
    struct account *from = find_or_open(tx, order->bank, order->from);
    uint64_t balance = scifs_tx_load(tx, &from->balance);
    if (balance < order->amount) {
        if (order->should_wait) scifs_tx_retry(tx);
        return INSUFFICIENT_FUNDS;
    }
    scifs_tx_store(tx, &from->balance, balance - order->amount);
    return deposit(tx, order);
}

static int list(scifs_tx_t *tx, void *argument) {
    struct bank *bank = argument;
    struct account *account = scifs_tx_load_pointer(tx, &bank->accounts);
    while (account) {
        struct account copy;
        scifs_tx_read(tx, &copy, account, sizeof copy);
        scifs_tx_printf(tx, "%s %" PRIu64 "\n", copy.name, copy.balance);
        account = copy.next;
    }
    return 0;
}

static void fail(const char *message) {
    fprintf(stderr, "bank: %s\n", message);
    exit(1);
}

static const char *parse_name(const char *text) {
    if (strlen(text) >= NAME_BYTES) fail("the name is too long");
    return text;
}

static uint64_t parse_amount(const char *text) {
    char *end;
    uint64_t amount = strtoull(text, &end, 10);
    if (*end || amount == 0 || amount > UINT32_MAX) fail("the amount must be from 1 to 4294967295");
    return amount;
}

static struct bank *find_or_create_bank(scifs_heap_t *heap) {
    struct bank *bank = scifs_heap_zalloc(heap, sizeof *bank);
    if (bank && scifs_heap_bind_new(heap, "bank", bank) != 0) {
        scifs_heap_free(heap, bank);
        bank = scifs_heap_lookup(heap, "bank");
    }
    if (!bank) fail(scifs_strerror(errno));
    return bank;
}

int main(int argc, char **argv) {
    const char *usage = "usage: bank HEAP list | deposit TO AMOUNT | transfer|collect FROM TO AMOUNT";
    if (argc < 3) fail(usage);
    scifs_heap_t *heap = scifs_heap_open(argv[1], 64 << 20);
    if (!heap) fail(scifs_strerror(errno));
    struct order order = {.bank = find_or_create_bank(heap), .should_wait = !strcmp(argv[2], "collect")};

    /* If the file has replicas, pass SCIFS_TX_DURABLE instead of 0 to survive the crash of a node. */
    int status = 0;
    if (argc == 3 && !strcmp(argv[2], "list")) {
        status = scifs_tx_run(heap, list, order.bank, 0);
    } else if (argc == 5 && !strcmp(argv[2], "deposit")) {
        order.to = parse_name(argv[3]);
        order.amount = parse_amount(argv[4]);
        status = scifs_tx_run(heap, deposit, &order, 0);
    } else if (argc == 6 && (order.should_wait || !strcmp(argv[2], "transfer"))) {
        order.from = parse_name(argv[3]);
        order.to = parse_name(argv[4]);
        order.amount = parse_amount(argv[5]);
        status = scifs_tx_run(heap, transfer, &order, 0);
    } else {
        fail(usage);
    }
    if (status == INSUFFICIENT_FUNDS) fail("insufficient funds");
    if (status != 0) fail(scifs_strerror(errno));
    return scifs_heap_close(heap) != 0;
}
