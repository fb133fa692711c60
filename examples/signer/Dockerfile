FROM node:24-alpine
COPY signer.ts /signer.ts
CMD ["node", "/signer.ts"]
