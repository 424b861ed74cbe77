<?php
// Uses Laravel's cache, limiter and locks through the nodes at the given ports. Prints the results for test_tools.py.

require __DIR__ . '/connect.php';

use Illuminate\Cache\RateLimiter;

$caches = array_map('connect', array_slice($argv, 1));
[$first, $last] = [$caches[0], end($caches)];
$attempt = fn ($n) => (new RateLimiter($caches[$n % count($caches)]))->attempt('ip', 5, fn () => true, LIFETIME_SECONDS);
[$mine, $other] = [$first->lock('job', LIFETIME_SECONDS), $last->lock('job', LIFETIME_SECONDS)];
$first->putMany(['a' => [1], 'b' => 'x'], LIFETIME_SECONDS);
$first->tags('tag')->put('tagged', 'v', LIFETIME_SECONDS);

echo json_encode([
    'add' => [$first->add('n', 1, LIFETIME_SECONDS), $last->add('n', 5, LIFETIME_SECONDS), $last->increment('n')],
    'many' => $last->many(['a', 'b', 'c']),
    'tags' => [$last->tags('tag')->get('tagged'), $last->tags('tag')->flush(), $first->tags('tag')->get('tagged')],
    'limiter' => array_map($attempt, range(1, 8)),
    'lock' => [$mine->get(), $other->get(), $other->release(), $mine->release(), $other->get()],
]);
