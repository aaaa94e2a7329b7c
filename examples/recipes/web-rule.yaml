- { name: web, match: { user: web }, missing: pass, scope: transaction, forget_after: 1h,
    resource: { startup_option: fencegate.resource }, token: { startup_option: fencegate.token } }
