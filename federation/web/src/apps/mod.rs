//! The gateway to endpoints: it passes requests for `LABEL.DOMAIN` on to jobs (decision 0115).
